//! Amazon RDS with IAM authentication: the password of each connection is a new token.

use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, TargetKind, Values, field_list};

use super::driver::PasswordSource;
use super::{LIFETIME, MAX_CONNECTIONS, MESSAGE_FIELDS, MYSQL, NOTES, OPERATIONS, POSTGRES, TIMEOUT, mysql, postgres};
use crate::cloud::aws::{self, Credentials, Signer, credentials};
use crate::http::percent_encode;
use crate::messaging::stream;

/// RDS and Aurora for PostgreSQL.
pub const RDS_POSTGRES: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.rds.postgres",
        about: "Runs SQL in Amazon RDS or Aurora for PostgreSQL, with a new IAM token for each connection.",
        fields: &fields("5432"),
        tested_with: "a stand-in: PostgreSQL 15, with the expected token as its password",
        notes: NOTES,
        example: "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\n\
                  end_point: shop.abc.eu-west-1.rds.amazonaws.com\ndb_user: app\ndb_name: shop\ntable: orders",
        api_restriction: aws::api_restriction,
        ..POSTGRES.about
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let (connection, tokens) = login(&settings.values, "postgres", "sslmode=verify-full")?;
            postgres::with_passwords(&settings, &connection, tokens)
        }
        .boxed()
    },
};

/// RDS and Aurora for MySQL.
pub const RDS_MYSQL: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.rds.mysql",
        about: "Runs SQL in Amazon RDS or Aurora for MySQL, with a new IAM token for each connection.",
        fields: &fields("3306"),
        tested_with: "a stand-in: MariaDB 10.11, with the expected token as its password",
        example: RDS_POSTGRES.about.example,
        api_restriction: aws::api_restriction,
        ..MYSQL.about
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let (connection, tokens) = login(&settings.values, "mysql", "tls=true")?;
            mysql::with_passwords(&settings, &connection, tokens)
        }
        .boxed()
    },
};

const CA: Field = Field::text(
    "ca_cert",
    "Amazon's certificate bundle for RDS, in PEM. The server is always verified, and only RDS Proxy has a certificate \
     that systems trust by default",
);

const fn fields(default_port: &'static str) -> [Field; 23] {
    field_list![
        aws::REGION,
        ..credentials::FIELDS,
        Field::text("end_point", "the database's host name, optionally with its port").required(),
        Field::number("db_port", 1, 65_535, "its port").default(default_port),
        Field::text("db_user", "the user, who must be set up for IAM authentication").required(),
        Field::text("db_name", "the database").required(),
        CA,
        ..MESSAGE_FIELDS,
        MAX_CONNECTIONS,
        LIFETIME,
        TIMEOUT,
    ]
}

/// Returns the values that the driver's options are read from, and the source of tokens.
fn login(values: &Values, scheme: &str, parameters: &str) -> Result<(Values, PasswordSource), Failure> {
    let region = values.text(aws::REGION.name);
    let signer = Signer::new(Credentials::read(values, region)?, "rds-db", region)?;
    let default_port = u16::try_from(values.number("db_port")).unwrap_or_default();
    let (host, port) = stream::address(values.text("end_point"), default_port)?;
    let address = format!("{host}:{port}");
    let user = values.text("db_user").to_owned();
    let database = percent_encode(values.text("db_name"));
    let url = format!("{scheme}://{}@{address}/{database}?{parameters}", percent_encode(&user));
    let pairs = [("connection", url.as_str()), (CA.name, values.text(CA.name))];
    let connection = Values::check(&[&[Field::text("connection", ""), CA]], pairs)?;
    let tokens: PasswordSource = Box::new(move || {
        let signer = signer.clone();
        let address = address.clone();
        let user = user.clone();
        async move {
            let token = signer.token(&address, &[("Action", "connect"), ("DBUser", &user)]).await;
            token.map_err(|failure| std::io::Error::other(failure).into())
        }
        .boxed()
    });
    Ok((connection, tokens))
}

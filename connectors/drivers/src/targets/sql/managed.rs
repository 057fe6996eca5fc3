//! The names under which KubeMQ knows the clouds' databases. They are reached like any other.

use kubemq_connectors::{Failure, Field, KindInfo, Settings, TargetKind, field_list};

use super::{MYSQL, POSTGRES, fields, postgres};

/// Amazon RDS for MariaDB.
pub const RDS_MARIADB: TargetKind = TargetKind {
    about: KindInfo { name: "aws.rds.mariadb", about: "Runs SQL in Amazon RDS for MariaDB.", ..MYSQL.about },
    ..MYSQL
};

/// Amazon Redshift.
pub const REDSHIFT: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.rds.redshift",
        about: "Runs SQL in Amazon Redshift. Use `statement`, because `table` needs arrays, which Redshift lacks.",
        tested_with: "a stand-in: PostgreSQL 15, which uses the same protocol",
        notes: "Redshift does not enforce unique keys, so a redelivered message is stored twice unless the statement \
             checks for its id.",
        example: "connection: postgres://admin:secret@localhost:5439/dev\n\
                  statement: INSERT INTO orders (id, body) VALUES (:message_id, :body)",
        ..POSTGRES.about
    },
    ..postgres::COCKROACHDB
};

/// Azure Database for MySQL.
pub const AZURE_MYSQL: TargetKind = TargetKind {
    about: KindInfo { name: "azure.stores.mysql", about: "Runs SQL in Azure Database for MySQL.", ..MYSQL.about },
    ..MYSQL
};

/// Azure Database for PostgreSQL.
pub const AZURE_POSTGRES: TargetKind = TargetKind {
    about: KindInfo {
        name: "azure.stores.postgres",
        about: "Runs SQL in Azure Database for PostgreSQL.",
        ..POSTGRES.about
    },
    ..POSTGRES
};

/// Cloud SQL for MySQL.
pub const CLOUD_SQL_MYSQL: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.stores.mysql",
        about: "Runs SQL in Cloud SQL for MySQL, directly or through a Cloud SQL Auth Proxy that you run.",
        fields: &CLOUD_SQL_FIELDS,
        ignored: CLOUD_SQL_IGNORED,
        ..MYSQL.about
    },
    connect: |settings| Box::pin(async { (MYSQL.connect)(without_proxy(settings)?).await }),
    ..MYSQL
};

/// Cloud SQL for PostgreSQL.
pub const CLOUD_SQL_POSTGRES: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.stores.postgres",
        about: "Runs SQL in Cloud SQL for PostgreSQL, directly or through a Cloud SQL Auth Proxy that you run.",
        fields: &CLOUD_SQL_FIELDS,
        ignored: CLOUD_SQL_IGNORED,
        ..POSTGRES.about
    },
    connect: |settings| Box::pin(async { (POSTGRES.connect)(without_proxy(settings)?).await }),
    ..POSTGRES
};

const CLOUD_SQL_FIELDS: [Field; 13] = {
    const CONNECTION: Field =
        Field::text("connection", "the connection string of the instance or of a Cloud SQL Auth Proxy")
            .required()
            .secret();
    const SHARED: &[Field] = &fields(CONNECTION);
    field_list![..SHARED, Field::flag("use_proxy", "must be `false`: no proxy is built in")]
};

/// The settings of KubeMQ's built-in proxy.
const CLOUD_SQL_IGNORED: &[&str] =
    &["max_idle_connections", "instance_connection_name", "db_user", "db_name", "db_password", "credentials"];

fn without_proxy(settings: Settings) -> Result<Settings, Failure> {
    if settings.values.flag("use_proxy") {
        return Err(Failure::permanent(
            "`use_proxy: true` is not supported; run the Cloud SQL Auth Proxy and put its address in `connection`",
        ));
    }
    Ok(settings)
}

//! `kubemq top`: a live view of the broker's problems, rates and backlogs.

use std::io::{self, IsTerminal as _};
use std::process::ExitCode;
use std::time::Duration;

use kubemq_api::{Channel, MAX_PAGE_ITEMS, Overview, Page};

use self::frame::{Order, Sample, Snapshot};
use self::screen::{Event, Screen};
use crate::client::Connection;
use crate::flags::{integer, time};
use crate::management::{self, Management, encode};
use crate::output::{self, CommandOutcome, Failure, Format};

mod frame;
mod screen;

/// Watch the broker's problems, rates and backlogs live
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq top
  kubemq top --search orders --sort rate
  kubemq top --count 5 --output json

On a terminal, `s` changes the order and `q` quits. Otherwise, and with --count
or --output json, each view is printed below the last. A view covers the 1000
channels with the most messages, or the first 1000 by age or name.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Top {
    /// Only channels whose name contains this text
    #[arg(short, long, value_name = "TEXT")]
    search: Option<String>,
    /// The order of the channels
    #[arg(long, value_enum, default_value_t)]
    sort: Order,
    /// The time between updates
    #[arg(short, long, value_name = "TIME", default_value = "2s", value_parser = time(Duration::from_millis(100)..=Duration::from_secs(3600)))]
    interval: Duration,
    /// Print this many views and exit [default: 1, unless the view is live]
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = integer::<u64>("times", 1..=u64::MAX))]
    count: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

impl Top {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection.clone(), async |broker| {
            let first = self.sample(self.sort, broker).await??;
            if self.count.is_none() && broker.output() == Format::Table && io::stdout().is_terminal() {
                self.watch(first, broker).await?;
            } else {
                self.print(first, broker).await?;
            }
            Ok(CommandOutcome::Done)
        })
    }

    /// Returns the current figures, or as the inner error why there are none for now.
    async fn sample(&self, order: Order, broker: &Management) -> Result<Result<Sample, Failure>, Failure> {
        let overview: Overview = match broker.poll("/api/v1/overview").await? {
            Ok(overview) => overview,
            Err(failure) => return Ok(Err(failure)),
        };
        let search = self.search.as_ref().map(|text| format!("&search={}", encode(text))).unwrap_or_default();
        let path = format!("/api/v1/channels?sort={}&limit={MAX_PAGE_ITEMS}{search}", order.parameter());
        let channels = broker.poll::<Page<Channel>>(&path).await?;
        Ok(channels.map(|channels| Sample { overview, channels: channels.items }))
    }

    async fn print(&self, mut before: Sample, broker: &Management) -> Result<(), Failure> {
        for _ in 0..self.count.unwrap_or(1) {
            broker.runtime().clock.sleep(self.interval).await;
            let now = self.sample(self.sort, broker).await??;
            let frame = Snapshot::new(Some(&before), &now, self.sort);
            match broker.output() {
                Format::Json => output::json(&frame)?,
                Format::Table => {
                    frame.lines(None).iter().try_for_each(|line| output::line(&line.text))?;
                    output::line("")?;
                }
            }
            before = now;
        }
        Ok(())
    }

    /// Redraws the screen until the user quits. While the broker does not respond, the last view stays.
    async fn watch(&self, mut now: Sample, broker: &Management) -> Result<(), Failure> {
        let mut screen = Screen::open(broker.runtime())?;
        let (mut before, mut order, mut outage) = (None, self.sort, None);
        loop {
            let requested = order;
            let mut next = Box::pin(async move {
                broker.runtime().clock.sleep(self.interval).await;
                self.sample(requested, broker).await
            });
            let sampled = loop {
                let frame = Snapshot::new(before.as_ref(), &now, order);
                screen.draw(|size| frame.page(size, outage.as_ref()))?;
                tokio::select! {
                    biased;
                    event = screen.next_event() => match event {
                        Event::Quit => return Ok(()),
                        Event::Sort => order = order.next(),
                        Event::Resize => {}
                    },
                    sampled = &mut next => break sampled?,
                }
            };
            match sampled {
                Ok(sample) => (before, outage) = (Some(std::mem::replace(&mut now, sample)), None),
                Err(failure) => outage = Some(failure),
            }
        }
    }
}

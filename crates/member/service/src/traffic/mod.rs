//! Counts who causes load, and makes the heaviest wait first (docs/decisions/0046).

pub mod connections;
mod meter;
mod responses;
mod writes;

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::resources::Budgets;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use settings::Config;
use usage::{PERIODS, Report, Table};

pub use meter::{Caller, Meter};
use responses::Responses;
pub use writes::Effort;
use writes::Writes;

const PERIOD: Duration = Duration::from_secs(1);
/// Rows of each table in a report.
const ROWS_MAX: usize = 256;

pub struct Traffic {
    pub writes: Writes,
    loops: Vec<Arc<EventLoop>>,
    /// When the periods began, the newest first.
    starts: Mutex<[Instant; PERIODS]>,
}

/// The part of one event loop, so that loops do not contend for locks.
struct EventLoop {
    hasher: FixedState,
    tables: Mutex<Tables>,
    responses: Responses,
}

#[derive(Default)]
struct Tables {
    clients: Table,
    prefixes: Table,
    methods: Table,
    namespaces: Table,
    keys: Table,
    /// Number of calls with a key in this period.
    keyed_calls: u64,
}

impl EventLoop {
    #[inline]
    fn hash(&self, value: impl Hash) -> u64 {
        self.hasher.hash_one(value)
    }
}

impl Traffic {
    pub fn new(config: &Config) -> Traffic {
        let budgets = Budgets::new(config);
        let count = config.event_loops.max(1);
        let seed = rand::random();
        let event_loop = |_| EventLoop {
            hasher: FixedState::with_seed(seed),
            tables: Mutex::default(),
            responses: Responses::new(budgets.client_connections as u64 / 4 / u64::from(count)),
        };
        Traffic {
            writes: Writes::new(budgets.proposals as u64, budgets.entries() as u64),
            loops: (0..count).map(event_loop).map(Arc::new).collect(),
            starts: Mutex::new([Instant::now(); PERIODS]),
        }
    }

    /// Forgets old counts. Never returns.
    pub async fn run(&self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            self.writes.advance();

            let mut starts = self.starts.lock();
            starts.rotate_right(1);
            starts[0] = Instant::now();
            for event_loop in &self.loops {
                let Tables { clients, prefixes, methods, namespaces, keys, keyed_calls } =
                    &mut *event_loop.tables.lock();
                *keyed_calls = 0;
                for table in [clients, prefixes, methods, namespaces, keys] {
                    table.advance();
                }
            }
        }
    }

    /// Returns the load of the last seconds. It contains names of keys and users.
    pub fn report(&self) -> Report {
        let starts = self.starts.lock();
        let rows = |table: fn(&Tables) -> &Table| {
            let mut rows = Vec::new();
            for event_loop in &self.loops {
                rows.extend(table(&event_loop.tables.lock()).rows());
            }
            usage::merge(rows).into_iter().take(ROWS_MAX).collect()
        };
        Report {
            seconds: starts[PERIODS - 1].elapsed().as_secs_f64(),
            clients: rows(|tables| &tables.clients),
            prefixes: rows(|tables| &tables.prefixes),
            methods: rows(|tables| &tables.methods),
            namespaces: rows(|tables| &tables.namespaces),
            keys: rows(|tables| &tables.keys),
            ..Report::default()
        }
    }
}

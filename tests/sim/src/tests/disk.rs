//! The simulated disk: unsynced data may be lost, and injected faults take effect.

use std::path::Path;
use std::time::Duration;

use kubemq_storage::fs::{Disk, MemoryDisk};

use crate::disk::{DiskFaults, SimDisk};
use crate::world::{Order, Simulation};

/// Writes and syncs `a`, writes `b` without a sync, and loses power. Returns which calls succeeded, the surviving data,
/// and the elapsed time.
fn two_writes(seed: u64, faults: DiskFaults) -> (Vec<bool>, Vec<u8>, u64) {
    let mut simulation = Simulation::new(seed, Order::Any, Duration::from_secs(60), false);
    let world = simulation.world();
    simulation
        .run(async move {
            let disk = SimDisk::new(world.clone(), 1, MemoryDisk::new(), world.random("disk"), faults);
            let path = Path::new("d/f");
            let file = disk.create(path).await.unwrap();
            disk.sync_dir(Path::new("d")).await.unwrap();
            let mut done = Vec::new();
            for text in ["aaaa", "bbbb"] {
                let offset = file.len().await.unwrap();
                done.push(file.write_at(offset, &[text.into()]).await.is_ok());
                if text == "aaaa" {
                    done.push(file.sync_data().await.is_ok());
                }
            }
            let after = disk.memory().power_loss(&world.random("power"));
            let surviving = after.open(path).await.unwrap().read_at(0, 100).await.unwrap();
            (done, surviving.to_vec(), world.now())
        })
        .unwrap()
}

#[test]
fn only_synced_data_is_sure_to_survive() {
    let good = DiskFaults::default();
    let runs: Vec<_> = (0..60).map(|seed| two_writes(seed, good)).collect();
    assert!(runs.iter().all(|(done, surviving, _)| *done == [true; 3] && surviving.starts_with(b"aaaa")));
    assert!(
        runs.iter().any(|(_, surviving, _)| surviving == b"aaaabbbb")
            && runs.iter().any(|(_, surviving, _)| surviving == b"aaaa")
    );
    assert!(runs.iter().all(|(_, _, elapsed)| (150_000..4_000_000).contains(elapsed)));
    assert_eq!(two_writes(3, good), runs[3]);
}

#[test]
fn injected_faults_take_effect() {
    let failing = DiskFaults { fail_sync: true, ..DiskFaults::default() };
    assert!((0..20).all(|seed| two_writes(seed, failing).0 == [true, false, true]));
    let short = DiskFaults { short_write: true, ..DiskFaults::default() };
    assert!((0..20).all(|seed| two_writes(seed, short).0 == [false, true, true]));
    let lying = DiskFaults { lying_sync: true, ..DiskFaults::default() };
    let lied: Vec<_> = (0..60).map(|seed| two_writes(seed, lying)).collect();
    assert!(lied.iter().all(|(done, ..)| *done == [true; 3]));
    assert!(lied.iter().any(|(_, surviving, _)| !surviving.starts_with(b"aaaa")));
    let slow = DiskFaults { stalls: 1000, ..DiskFaults::default() };
    assert!((0..20).all(|seed| two_writes(seed, slow).2 >= 60_000_000));
}

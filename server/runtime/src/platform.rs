//! What differs between Linux and macOS.

pub(crate) use system::{UPTIME_CLOCK, boot_id};

#[cfg(target_os = "linux")]
mod system {
    use rustix::time::ClockId;

    /// The monotonic clock that keeps counting during a suspend.
    pub(crate) const UPTIME_CLOCK: ClockId = ClockId::Boottime;

    /// Returns a text that changes with every boot of the host.
    pub(crate) fn boot_id() -> Option<String> {
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::process::Command;
    use std::sync::LazyLock;

    use rustix::time::ClockId;

    /// The monotonic clock that keeps counting during a suspend.
    pub(crate) const UPTIME_CLOCK: ClockId = ClockId::Monotonic;

    /// Returns a text that changes with every boot of the host.
    pub(crate) fn boot_id() -> Option<String> {
        // Calling `sysctlbyname` directly would need unsafe code.
        static BOOT_ID: LazyLock<Option<String>> = LazyLock::new(|| {
            let output = Command::new("/usr/sbin/sysctl").args(["-n", "kern.bootsessionuuid"]).output().ok()?;
            String::from_utf8(output.stdout).ok()
        });

        BOOT_ID.clone()
    }
}

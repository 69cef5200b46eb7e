//! Connections that break, stall and deliver late.

#[test]
fn no_write_is_doubled_and_all_suspicion_ends() {
    for seed in 0..if std::env::var_os("BALSA_LONG").is_some() { 3000 } else { 60 } {
        let writes = sim::Links::new(seed, |_| {})
            .unwrap()
            .execute()
            .unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        assert!(writes > 300, "seed {seed}: {writes} writes");
    }
}

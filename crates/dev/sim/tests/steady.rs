//! Faults that never end, with the timers of production.

#[test]
#[ignore = "slow: many seeds"]
fn capable_member_leads_and_the_leadership_comes_to_rest() {
    let seeds = 0..if std::env::var_os("BALSA_LONG").is_some() { 3000 } else { 100 };
    let run = |seed| sim::Steady::new(seed, |_| {})?.execute().map_err(|what| format!("seed {seed}: {what}"));
    let (leaders, failures): (Vec<_>, Vec<_>) = seeds.map(run).partition(Result::is_ok);
    assert!(
        failures.is_empty(),
        "{}",
        Vec::from_iter(failures.into_iter().filter_map(Result::err)).join("\n")
    );
    assert!(leaders.into_iter().flatten().any(|count| count > 2));
}

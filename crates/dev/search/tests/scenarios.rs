//! Searches all scenarios to their small bounds, or with `BALSA_LONG=1` to their long ones.

use search::{SCENARIOS, Search};

#[test]
fn all_scenarios_keep_the_properties_and_reach_their_departure() {
    let is_long = std::env::var_os("BALSA_LONG").is_some();
    for scenario in SCENARIOS {
        let report =
            Search::new(scenario, if is_long { scenario.long_deviations } else { scenario.deviations }).run();
        println!("{report}");
        assert!(report.is_ok(), "scenario {} fails", scenario.name);
    }
}

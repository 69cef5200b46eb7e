//! The simulation of links finds an injected bug.

#[test]
fn proposal_that_a_new_stream_copies_is_executed_twice() {
    let run = |seed| sim::Links::new(seed, link::Link::inject_copied_proposals)?.execute();
    let found = (0..60).find_map(|seed| run(seed).err()).expect("the bug is found");
    assert!(found.starts_with("a write was executed twice"), "{found}");
}

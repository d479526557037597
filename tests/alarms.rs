//! The alarms of the library's protocols are displayed in standard terms, and the manual lists each.

use anabranch::metrics::{NodeStats, displayed};

/// The string literals that a protocol's rules put into `alarm`, with 7 for each value.
fn raised(text: &str) -> Vec<String> {
    let literal = |rest: &str| Some(rest.split_once('"')?.0.replace("{}", "7"));
    let starts = ["alarm(String::from(\"", "alarm(format!(\""];
    starts.iter().flat_map(|start| text.split(start).skip(1).filter_map(literal)).collect()
}

#[test]
fn each_alarm_of_the_replicated_protocols_is_reworded_and_in_the_manual() {
    let manual = include_str!("../docs/monitoring.md");
    let protocols = anabranch_cli::library::protocols();
    let replicated = protocols.iter().filter(|protocol| protocol.name() != "read_atomic");
    let mut alarms: Vec<String> = replicated.flat_map(|protocol| raised(protocol.text())).collect();
    alarms.sort();
    alarms.dedup();
    assert_eq!(alarms.len(), 10, "{alarms:#?}");
    for alarm in alarms {
        let text = displayed(&alarm);
        assert_ne!(text, alarm);
        assert_eq!(text.contains('7'), alarm.contains('7'), "{text}");
        let (condition, _) = text.split_once(':').expect("a condition, and then the remedy");
        assert!(manual.contains(&condition.replace('7', "N")), "monitoring.md lacks: {condition}");
    }
}

#[test]
fn status_shows_the_new_wording_and_users_alarms_unchanged() {
    let alarms = vec!["nobody leads whom it hears: no majority".to_string(), "store.2 is cold".to_string()];
    let stats = NodeStats { alarms, ..NodeStats::default() };
    let texts: Vec<String> = stats.health_problems().into_iter().map(|problem| problem.text).collect();
    assert!(texts[0].starts_with("no leader is known: "), "{texts:?}");
    assert_eq!(texts[1], "store.2 is cold");
}

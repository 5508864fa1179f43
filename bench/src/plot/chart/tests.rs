//! Axes, bars and legends, as far as the text of a picture shows them.

use super::*;

/// The texts of a picture.
fn words(svg: &str) -> Vec<&str> {
    svg.lines().filter(|line| !line.starts_with('<')).collect()
}

#[test]
fn numbers_are_short() {
    let shown = [0.0, 0.25, 7.5, 12.0, 640.0, 9_999.0, 20_000.0, 1_500_000.0].map(short);
    assert_eq!(shown, ["0", "0.25", "7.5", "12", "640", "9999", "20 k", "1.5 M"]);
}

#[test]
fn logarithmic_axes_are_labelled_with_values() {
    let series = |name: &str, is_dashed| Series {
        name: name.to_owned(),
        points: vec![(1.0, 30.0), (2.0, 0.0), (8.0, 2_000.0)],
        is_dashed,
    };
    let chart = Lines {
        title: "title".into(),
        note: "a & b".into(),
        x_label: "threads".into(),
        y_label: "us".into(),
        x: Scale::Doublings,
        y: Scale::Decades,
        series: vec![series("thetis", false), series("thetis", true), series("walrus", false)],
    };
    let svg = chart.draw().unwrap();
    let mut found = words(&svg);
    let mut wanted = vec!["title", "a &amp; b", "threads", "us", "thetis", "walrus"];
    wanted.extend(["1", "2", "4", "8", "10", "100", "1000", "10 k"]);
    found.sort_unstable();
    wanted.sort_unstable();
    assert_eq!(found, wanted);
}

#[test]
fn bars_are_as_high_as_their_values() {
    let bars = vec![("thetis".into(), 5.5), ("walrus".into(), 11.0)];
    let groups = vec![("os".into(), bars), ("disk".into(), Vec::new())];
    let chart = Bars { title: "CPU".into(), note: String::new(), y_label: "s/GB".into(), groups };
    let svg = chart.draw().unwrap();
    let height = |colour: &str| -> f64 {
        let bar = svg.lines().find(|line| line.starts_with("<rect") && line.contains(colour));
        let (_, rest) = bar.unwrap().split_once("height=\"").unwrap();
        rest.split('"').next().unwrap().parse().unwrap()
    };
    assert!((height("#E0702A") - 2.0 * height("#2080D8")).abs() <= 2.0, "{svg}");
    assert!(["os", "disk", "5.5", "11"].iter().all(|word| words(&svg).contains(word)), "{svg}");
}

#[test]
fn every_system_has_its_own_look() {
    let names = [
        "thetis",
        "device",
        "device-prewritten",
        "walrus",
        "walrus-mmap",
        "rocksdb",
        "raft-engine",
    ];
    for (at, one) in names.iter().enumerate() {
        for other in &names[at + 1..] {
            assert_ne!(look(one).0, look(other).0, "{one} and {other}");
            assert_ne!(look(one).1, look(other).1, "{one} and {other}");
        }
    }
}

//! The results of `bench embedded` as CSV: a row for each figure of a workload, a column for each system.

use serde_json::Value;

use super::OURS;

/// The whole file. A cell is empty if that system was not measured.
pub(super) fn csv(lines: &[Value]) -> String {
    let rivals = lines.iter().map(|line| text(&line["rival_name"]));
    let rivals = distinct(rivals.filter(|rival| !rival.is_empty()));
    let mut heading = vec!["workload", "durability", "figure", "unit", OURS];
    heading.extend(&rivals);
    let mut rows = vec![heading.join(",")];
    for row in distinct(lines.iter().filter_map(row_start)) {
        let of_row: Vec<&Value> =
            lines.iter().filter(|line| row_start(line).as_ref() == Some(&row)).collect();
        let mut cells = vec![row, figure(&of_row[0]["ours"])];
        for rival in &rivals {
            let line = of_row.iter().find(|line| line["rival_name"] == *rival);
            cells.push(line.map(|line| figure(&line["rival"])).unwrap_or_default());
        }
        rows.push(cells.join(","));
    }
    rows.join("\n") + "\n"
}

/// The cells that name a line's row; none if the line is from another benchmark.
fn row_start(line: &Value) -> Option<String> {
    let what = line["cell"]["what"].as_str()?;
    let work = text(&line["work"]);
    let workload = work.strip_suffix(what).unwrap_or(work).trim_end_matches(", ");
    Some(format!("\"{workload}\",{},\"{what}\",{}", text(&line["durability"]), text(&line["unit"])))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Each item once, in the order of first appearance.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for item in items {
        if !found.contains(&item) {
            found.push(item);
        }
    }
    found
}

/// Three digits, or all before the point.
fn figure(value: &Value) -> String {
    let Some(value) = value.as_f64() else { return "failed".to_owned() };
    let decimals = match value.abs() {
        large if large >= 100.0 => 0,
        middle if middle >= 10.0 => 1,
        _ => 2,
    };
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_work_has_one_row_and_a_column_for_each_rival() {
        let line = |work: &str, rival: &str, figure: Value| {
            json!({"work": work, "durability": "os", "unit": "records/s", "ours": 1_341_423.4,
                "rival": figure, "rival_name": rival, "cell": {"what": "rate"}})
        };
        let lines = [
            line("8 writers, 1 KiB, rate", "device", json!(305_410.0)),
            line("1 writer, rate", "walrus", Value::Null),
            line("8 writers, 1 KiB, rate", "walrus", json!(12.25)),
        ];
        let expected = "workload,durability,figure,unit,thetis,device,walrus\n\
                        \"8 writers, 1 KiB\",os,\"rate\",records/s,1341423,305410,12.2\n\
                        \"1 writer\",os,\"rate\",records/s,1341423,,failed\n";
        assert_eq!(csv(&lines), expected);
    }
}

//! The table of docs/protocols/kafka.md, which people read, against the one that is served.

use crate::wire::ApiKey;

const DOCUMENT: &str = include_str!("../../../../../../docs/protocols/kafka.md");

fn table() -> String {
    let mut table = String::from("| key | API | versions | flexible from |\n");
    table.push_str("|---|---|---|---|\n");
    for api in ApiKey::ALL {
        let (min, max) = (api.version_min(), api.version_max());
        let versions = if min == max { min.to_string() } else { format!("{min} to {max}") };
        let flexible = (min..=max).find(|version| api.flexible(*version));
        let flexible = flexible.map_or("never".to_owned(), |version| version.to_string());
        table.push_str(&format!("| {} | {api} | {versions} | {flexible} |\n", api.key()));
    }
    table
}

#[test]
fn the_document_lists_what_is_served() {
    let table = table();
    assert!(DOCUMENT.contains(&table), "docs/protocols/kafka.md needs this table:\n{table}");
    for api in ApiKey::ALL.iter().filter(|api| api.version_advertised_min() != api.version_min()) {
        let sentence = format!("{api} is advertised from {}", api.version_advertised_min());
        assert!(DOCUMENT.contains(&sentence), "docs/protocols/kafka.md must say: {sentence}");
    }
}

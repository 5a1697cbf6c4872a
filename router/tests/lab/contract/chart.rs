//! The values of the Helm chart, and the objects of the manifest with the keys of their ConfigMap.

use serde_json::Value;

use super::shape::describe;
use super::survey::Survey;
use crate::harness::repository;

fn read(file: &str) -> String {
    let text = std::fs::read_to_string(repository().join("deploy").join(file));
    text.unwrap_or_else(|error| panic!("deploy/{file}: {error}"))
}

fn parse(text: &str) -> Value {
    serde_saphyr::from_str(text).expect("the file is YAML")
}

#[test]
fn schema_of_the_chart_knows_every_setting_with_a_value() {
    let schema = parse(&read("helm/weft/values.schema.json"));
    let known =
        schema["properties"]["config"]["propertyNames"]["enum"].as_array().expect("a list of keys");
    let help = std::process::Command::new(env!("CARGO_BIN_EXE_weft"))
        .args(["launch", "-h"])
        .output()
        .expect("weft runs");
    let help = String::from_utf8_lossy(&help.stdout);
    let flags =
        help.lines().filter_map(|line| Some(line.trim().strip_prefix("--")?.split_once(" <")?.0));
    let flags: Vec<_> = flags.filter(|flag| !flag.contains(' ') && *flag != "config").collect();
    assert!(flags.contains(&"mtu"), "{help}");
    let missing: Vec<_> =
        flags.iter().filter(|flag| !known.iter().any(|key| key == **flag)).collect();
    assert!(missing.is_empty(), "add {missing:?} to deploy/helm/weft/values.schema.json");
}

pub(super) fn survey(survey: &mut Survey<'_>) {
    let values = parse(&read("helm/weft/values.yaml"));
    let template = read("helm/weft/templates/weft.yaml");
    let words = template.split(|letter: char| !letter.is_alphanumeric() && letter != '.');
    let used = words.filter_map(|word| word.strip_prefix(".Values"));
    survey.record("chart template", used.map(|path| format!("uses {path}")).collect());
    survey.record("chart values", describe(&values, &[]));

    // The chart's copy of the manifest is a link to this file.
    for object in read("kubernetes/weft.yaml").split("\n---\n").map(parse) {
        let [kind, name] = [&object["kind"], &object["metadata"]["name"]]
            .map(|field| field.as_str().expect("an object has a kind and a name"));
        let mut facts = vec!["exists".to_owned()];
        facts.extend(object.get("data").into_iter().flat_map(|data| describe(data, &[])));
        survey.record(&format!("chart {kind} {name}"), facts);
    }
}

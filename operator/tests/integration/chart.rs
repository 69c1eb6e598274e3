//! The chart is in step with the code: its CRD is the generated one, and nobody is granted a wildcard.

use std::path::{Path, PathBuf};

fn chart(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/quorate").join(file)
}

fn read(file: &str) -> String {
    std::fs::read_to_string(chart(file)).unwrap_or_else(|e| panic!("{file}: {e}"))
}

/// The generated definition as a template: kept on uninstall, left out on request.
fn crd_template(crd: &str) -> String {
    assert!(!crd.contains("{{"), "the definition would be taken for a template");
    let (head, rest) = crd.split_once("metadata:\n").expect("a definition has metadata");
    format!(
        "{{{{- if .Values.installCRDs }}}}\n{head}metadata:\n  annotations:\n    helm.sh/resource-policy: keep\n    quorate.dev/release: {{{{ .Chart.AppVersion | quote }}}}\n{rest}{{{{- end }}}}\n"
    )
}

#[test]
fn the_charts_crd_is_the_generated_one() {
    for (file, crd) in [
        ("templates/crd.yaml", quorate_api::crd_yaml()),
        ("templates/crd-recovery.yaml", quorate_api::recovery_crd_yaml()),
    ] {
        let wanted = crd_template(&crd);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(chart(file), &wanted).unwrap();
        }
        assert!(read(file) == wanted, "charts/quorate/{file} is old; run `cargo xtask crds`");
    }
}

#[test]
fn no_wildcard_is_granted_and_secrets_are_never_listed() {
    for file in ["templates/_helpers.tpl", "templates/rbac.yaml"] {
        let text = read(file);
        let granted = |line: &&str| {
            let line = line.trim_start_matches([' ', '-']);
            ["apiGroups:", "resources:", "verbs:"].iter().any(|key| line.starts_with(key))
        };
        let lines: Vec<&str> = text.lines().filter(granted).collect();
        assert!(!lines.is_empty(), "{file} grants nothing, so this test looks at the wrong place");
        for line in lines {
            assert!(!line.contains('*'), "{file}: {line}");
        }
    }
    // By name only: who may list Secrets has read them all.
    let helpers = read("templates/_helpers.tpl");
    let rules: Vec<&str> = helpers.split("resources: [secrets]").skip(1).collect();
    let [rule] = rules.as_slice() else {
        panic!("the rights to Secrets are written in {} places, not in one", rules.len())
    };
    assert!(rule.starts_with("\n  verbs: [get, create, update]\n"), "{rule}");
    assert!(!read("templates/rbac.yaml").contains("resources: [secrets]"), "they come from the helper");
}

/// Tools put a `+` into the version of a chart, and an API server refuses it in a label.
#[test]
fn versions_are_made_to_fit_labels() {
    let helpers = read("templates/_helpers.tpl");
    let labels: Vec<&str> = helpers.lines().filter(|l| l.contains("set $own") && l.contains(".Chart.")).collect();
    assert_eq!(labels.len(), 2, "this test looks at the wrong place");
    assert!(labels.iter().all(|line| line.contains(r#"(include "quorate.labelValue" "#)), "{labels:?}");
    assert!(helpers.contains(r#"replace "+" "_" | trunc 63"#));
}

/// To YAML, a namespace called 10023 or 1e3 is a number, and no name.
#[test]
fn names_of_namespaces_and_releases_stay_texts() {
    let mut count = 0;
    for entry in std::fs::read_dir(chart("templates")).unwrap() {
        let name = format!("templates/{}", entry.unwrap().file_name().to_string_lossy());
        let text = read(&name);
        let keys = ["namespace: {{", "matchNames: [{{", "app.kubernetes.io/instance: {{"];
        for line in text.lines().filter(|line| keys.iter().any(|key| line.trim_start().starts_with(key))) {
            assert!(line.contains("| quote }}"), "{name}: {line}");
            count += 1;
        }
    }
    assert!(count > 10, "only {count} were found, so this test looks at the wrong place");
}

#[test]
fn every_value_has_a_schema() {
    let values: serde_json::Value = serde_yaml_ng::from_str(&read("values.yaml")).unwrap();
    let schema: serde_json::Value = serde_json::from_str(&read("values.schema.json")).unwrap();
    for key in values.as_object().unwrap().keys() {
        assert!(schema["properties"].get(key).is_some(), "values.yaml has {key}, its schema has not");
    }
    assert_eq!(schema["additionalProperties"], false);
}

/// Where its own namespace is deleted, the operator lets go of the clusters in it before it ends, or they would hold it for ever.
#[test]
fn an_operator_has_the_time_that_it_takes_to_see_its_clusters_off() {
    let text = read("templates/deployment.yaml");
    let key = "terminationGracePeriodSeconds: ";
    let seconds = text.lines().find_map(|line| line.trim().strip_prefix(key)).expect("it is set");
    let takes = quorate_operator::kubernetes::SEE_OFF_MAX.as_secs();
    assert!(seconds.parse::<u64>().unwrap() > takes, "{seconds} s, and it takes up to {takes} s");
}

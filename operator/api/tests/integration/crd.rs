//! Checks that the committed CRDs match the Rust types, and that their schemas are well formed.
//!
//! `UPDATE=1 cargo test -p quorate-api` regenerates the committed CRDs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kube_core::CustomResourceExt;
use quorate_api::{ConsistentCluster, GeneratedCrd};
use serde_json::Value;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn committed_crds_match_the_generated_ones() {
    for GeneratedCrd { plural, yaml: generated, .. } in quorate_api::definitions() {
        let path = repository().join(format!("crds/quorate.dev_{plural}.yaml"));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &generated).unwrap();
        }
        let stored = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(stored == generated, "{} is out of date; run `cargo xtask generate`", path.display());
    }
}

#[test]
fn examples_parse_without_unknown_fields() {
    let paths = std::fs::read_dir(repository().join("examples")).unwrap().map(|entry| entry.unwrap().path());
    let texts = paths.filter(|path| path.extension().is_some_and(|end| end == "yaml")).map(|path| {
        let text = std::fs::read_to_string(&path).unwrap();
        (path, text)
    });
    // Check only the examples that define a ConsistentCluster. The other examples are Jobs, which an end-to-end
    // scenario applies.
    let manifests: Vec<_> = texts.filter(|(_, text)| text.contains("\nkind: ConsistentCluster\n")).collect();
    assert!(manifests.len() >= 4);
    for (path, text) in manifests {
        let (_, cluster) = quorate_api::manifest::parse(&text).unwrap_or_else(|e| panic!("{}: {e:?}", path.display()));
        if !text.contains("\n---\n") {
            assert_eq!(cluster.metadata.name.as_deref(), path.file_stem().and_then(|s| s.to_str()));
        }
    }
}

fn version() -> Value {
    serde_json::to_value(ConsistentCluster::crd()).expect("a definition is plain data")["spec"]["versions"][0].clone()
}

/// Collects this schema and all nested schemas, each with its path.
fn schemas<'a>(path: &str, schema: &'a Value, found: &mut Vec<(String, &'a Value)>) {
    found.push((path.to_owned(), schema));
    if let Some(properties) = schema["properties"].as_object() {
        properties.iter().for_each(|(name, property)| schemas(&format!("{path}.{name}"), property, found));
    }
    for (key, shown) in [("items", "[]"), ("additionalProperties", "{}")] {
        if schema[key].is_object() {
            schemas(&format!("{path}{shown}"), &schema[key], found);
        }
    }
}

#[test]
fn every_kind_has_the_category_conditions_a_health_check_and_a_description_of_each_field() {
    let checks = std::fs::read_to_string(repository().join("examples/argocd-health.yaml")).unwrap();
    for GeneratedCrd { kind, yaml, .. } in quorate_api::definitions() {
        let crd: Value = yaml_serde::from_str(&yaml).unwrap();
        assert_eq!(crd["spec"]["names"]["categories"], serde_json::json!(["quorate"]), "{kind}");
        assert!(checks.contains(&format!("health.quorate.dev_{kind}:")), "{kind}");
        let mut found = Vec::new();
        schemas("", &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"], &mut found);
        assert!(found.iter().any(|(path, _)| path == ".status.conditions[].reason"), "{kind}");
        found.retain(|(path, schema)| !path.ends_with([']', '}']) && !schema["description"].is_string());
        assert_eq!(found.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(), [""; 0], "{kind}");
    }
}

/// `kubectl` reads YAML 1.1, in which `On` without quotes is a boolean.
#[test]
fn no_enum_value_parses_as_a_yaml_boolean() {
    const BOOLEANS: [&str; 8] = ["y", "yes", "n", "no", "true", "false", "on", "off"];
    let version = version();
    let mut found = Vec::new();
    schemas("spec", &version["schema"]["openAPIV3Schema"]["properties"]["spec"], &mut found);
    let values = found.iter().filter_map(|(path, schema)| Some((path, schema["enum"].as_array()?)));
    let mut count = 0;
    for (path, value) in values.flat_map(|(path, values)| values.iter().map(move |value| (path, value))) {
        let word = value.as_str().unwrap_or_default().to_lowercase();
        assert!(!BOOLEANS.contains(&word.as_str()), "{path}: {value}");
        count += 1;
    }
    assert!(count > 10, "only {count} values were found");
}

#[test]
fn every_spec_field_is_typed_and_bounded() {
    let version = version();
    let mut found = Vec::new();
    schemas("spec", &version["schema"]["openAPIV3Schema"]["properties"]["spec"], &mut found);
    assert!(found.len() > 10, "the walk finds the fields: {}", found.len());
    for (path, schema) in found {
        if path.ends_with(".cpu") {
            assert!(schema["maxLength"].is_u64() && schema["maxProperties"] == 0 && schema["maxItems"] == 0, "{path}");
            continue;
        }
        assert_ne!(schema["x-kubernetes-preserve-unknown-fields"], true, "{path} takes anything");
        let is_quantity = schema["x-kubernetes-int-or-string"] == true;
        match schema["type"].as_str().or(is_quantity.then_some("string")) {
            Some("string") => {
                assert!(
                    schema["maxLength"].is_u64() || schema["enum"].is_array(),
                    "{path} is a string without a limit"
                );
            }
            Some("integer") => assert!(schema["maximum"].is_number(), "{path} is a number without a limit"),
            Some("array") => assert!(schema["maxItems"].is_u64(), "{path} is a list without a limit"),
            Some("object") => {
                let keyed = schema["additionalProperties"].is_object();
                assert!(!keyed || schema["maxProperties"].is_u64(), "{path} is a map without a limit");
            }
            Some("boolean") => {}
            other => panic!("{path} has type {other:?}"),
        }
    }
}

/// As in a pod spec, `cpu: 1` is a YAML number.
#[test]
fn quantities_can_be_strings_or_numbers() {
    let spec = serde_json::json!({
        "storage": {"size": 1_073_741_824}, "options": {"quotaBackendBytes": "1.5Gi", "maxRequestBytes": 1_048_576},
        "resources": {"limits": {"cpu": 1, "memory": "1Gi"}},
    });
    let spec: quorate_api::ConsistentClusterSpec = serde_json::from_value(spec).expect("the spec is deserialized");
    assert_eq!(
        (spec.storage.size.as_str(), spec.options.max_request_bytes.as_deref()),
        ("1073741824", Some("1048576"))
    );
    let limits = spec.resources.limits;
    assert_eq!((limits.cpu.as_deref(), limits.memory.as_deref()), (Some("1"), Some("1Gi")));
    let version = version();
    let mut found = Vec::new();
    schemas("", &version["schema"]["openAPIV3Schema"], &mut found);
    for field in [".storage.size", ".quotaBackendBytes", ".maxRequestBytes", ".memory", ".ephemeral-storage"] {
        let quantities: Vec<_> =
            found.iter().filter(|(path, _)| path.starts_with(".spec.") && path.ends_with(field)).collect();
        assert!(!quantities.is_empty(), "the spec has no field {field}");
        for (path, schema) in quantities {
            assert_eq!(schema["x-kubernetes-int-or-string"], true, "{path} must accept a string or an integer");
            assert!(schema["type"].is_null(), "{path} is restricted to one type");
        }
    }
}

/// Deployment tools consider a resource ready if its status has no `observedGeneration`.
#[test]
fn default_status_has_an_observed_generation_of_minus_one() {
    let status = version()["schema"]["openAPIV3Schema"]["properties"]["status"]["default"].clone();
    assert_eq!(status, serde_json::json!({"observedGeneration": -1}));
    let status: quorate_api::ConsistentClusterStatus = serde_json::from_value(status).expect("a status");
    assert!(!status.is_written());
}

#[test]
fn schemas_use_only_formats_known_to_the_api_server() {
    let version = version();
    let mut found = Vec::new();
    schemas("", &version["schema"]["openAPIV3Schema"], &mut found);
    for (path, schema) in found {
        if let Some(format) = schema["format"].as_str() {
            assert!(["int32", "int64", "date-time"].contains(&format), "{path} has format {format}");
        }
    }
}

#[test]
fn scale_subresource_and_printer_columns_refer_to_existing_fields() {
    let version = version();
    let scale = &version["subresources"]["scale"];
    let root = &version["schema"]["openAPIV3Schema"];
    let mut paths: Vec<String> = ["specReplicasPath", "statusReplicasPath", "labelSelectorPath"]
        .iter()
        .map(|key| scale[key].as_str().unwrap_or_else(|| panic!("scale has no {key}")).to_owned())
        .collect();
    let columns = version["additionalPrinterColumns"].as_array().unwrap();
    paths.extend(columns.iter().map(|c| c["jsonPath"].as_str().unwrap().to_owned()));
    for path in paths.iter().filter(|p| !p.starts_with(".metadata")) {
        let mut schema = root;
        for part in path.trim_start_matches('.').split('.') {
            let name = part.split('[').next().unwrap();
            schema = &schema["properties"][name];
            assert!(schema.is_object(), "{path}: no field {name}");
            if part.contains('[') {
                break;
            }
        }
    }
}

/// When kustomize renames an object, it updates only the references that are listed in its configuration. A reference
/// that is not listed keeps the old name, so pods would wait for a Secret that does not exist.
#[test]
fn kustomize_configuration_lists_every_name_reference() {
    const ENDS: [&str; 9] = [
        "clusterName",
        "claimName",
        "SecretRef/name",
        "imagePullSecrets/name",
        "secretRef/name",
        "secretKeyRef/name",
        "configMapKeyRef/name",
        "serviceAccountName",
        "issuerRef/name",
    ];
    let version = version();
    let mut found = Vec::new();
    schemas("spec", &version["schema"]["openAPIV3Schema"]["properties"]["spec"], &mut found);
    let paths = found.into_iter().map(|(path, _)| path.replace("[]", "").replace('.', "/"));
    let names: BTreeSet<String> = paths.filter(|path| ENDS.iter().any(|end| path.ends_with(end))).collect();
    let text = std::fs::read_to_string(repository().join("examples/kustomize/kustomizeconfig.yaml")).unwrap();
    let configured: Value = yaml_serde::from_str(&text).unwrap();
    let fields =
        configured["nameReference"].as_array().unwrap().iter().flat_map(|kind| kind["fieldSpecs"].as_array().unwrap());
    let fields = fields.filter(|field| field["kind"] == "ConsistentCluster");
    let configured: BTreeSet<String> = fields.map(|field| field["path"].as_str().unwrap().to_owned()).collect();
    assert_eq!(configured, names);
}

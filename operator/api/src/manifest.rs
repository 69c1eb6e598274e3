//! Reads a ConsistentCluster from a file without an API server, in the forms that kubectl accepts.

use kube_core::CustomResourceExt;
pub use quorate_yaml::decode;
use serde_json::{Value, json};

use crate::ConsistentCluster;

/// Finds the single ConsistentCluster among the YAML or JSON documents of `text`. Returns it both as raw JSON and
/// parsed.
///
/// # Errors
/// Returns one message per problem, with the path of the field. An unknown field is an error.
pub fn parse(text: &str) -> Result<(Value, ConsistentCluster), Vec<String>> {
    let mut found = documents(text).map_err(|error| vec![format!("invalid YAML: {error}")])?;
    found.retain(|document| document["kind"] == "ConsistentCluster");
    let [written] = <[Value; 1]>::try_from(found)
        .map_err(|found| vec![format!("{} documents have kind ConsistentCluster; exactly one must", found.len())])?;
    let mut problems = Vec::new();
    if written["apiVersion"] != "quorate.dev/v1alpha1" {
        problems.push(format!("apiVersion is {}; write quorate.dev/v1alpha1", written["apiVersion"]));
    }
    if written["metadata"]["name"].as_str().is_none_or(str::is_empty) {
        problems.push("metadata.name is missing; name the cluster".to_owned());
    }
    let crd = json!(ConsistentCluster::crd());
    let spec = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    let schema = json!({"properties": {"apiVersion": {}, "kind": {}, "metadata": {}, "spec": spec, "status": {}}});
    let mut value = written.clone();
    prune("", &mut value, &schema, &mut problems);
    if value["spec"].is_null() {
        value["spec"] = json!({});
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    Ok((written, serde_path_to_error::deserialize(value).map_err(|error| vec![error.to_string()])?))
}

/// Whether one of the documents of `text` has this kind.
pub fn has_kind(text: &str, kind: &str) -> bool {
    documents(text).is_ok_and(|all| all.iter().any(|document| document["kind"] == kind))
}

/// The documents of `text`, with each list replaced by its items.
fn documents(text: &str) -> Result<Vec<Value>, quorate_yaml::Error> {
    let items = |document: Value| document["items"].as_array().cloned().unwrap_or_else(|| vec![document]);
    Ok(quorate_yaml::documents(text)?.into_iter().flat_map(items).collect())
}

/// Removes null values, as the API server does, and reports each field that is not in the schema.
fn prune(path: &str, value: &mut Value, schema: &Value, problems: &mut Vec<String>) {
    for (index, item) in value.as_array_mut().into_iter().flatten().enumerate() {
        prune(&format!("{path}[{index}]"), item, &schema["items"], problems);
    }
    let Some(fields) = value.as_object_mut() else { return };
    for (key, inner) in fields.iter_mut() {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        if schema["properties"].as_object().is_some_and(|known| !known.contains_key(key)) {
            problems.push(format!("{path} is not a field; correct or remove it"));
        }
        prune(&path, inner, &schema["properties"][key], problems);
    }
    fields.retain(|_, inner| !inner.is_null());
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str =
        "apiVersion: quorate.dev/v1alpha1\nkind: ConsistentCluster\nmetadata: {name: orders}\nspec:\n  replicas: 5\n";

    #[test]
    fn manifests_generated_by_editors_and_templates_are_accepted() {
        let (written, expected) = parse(PLAIN).unwrap();
        for text in [
            PLAIN.replace('\n', "\r\n"),
            format!("---\n# Source: chart\n---\n{PLAIN}---\n"),
            format!("kind: Namespace\n---\n{PLAIN}...\n"),
            format!("{PLAIN}  storage:\n  image: null\n"),
            PLAIN.replace("replicas: 5", "<<: {replicas: 5}"),
            json!({"kind": "List", "items": [written]}).to_string(),
        ] {
            let marked = format!("\u{feff}{text}");
            let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
            for bytes in [text.as_bytes(), marked.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
                assert_eq!(parse(&decode(bytes).unwrap()).unwrap().1, expected, "{text}");
            }
        }
        let (_, cluster) = parse(&format!(
            "{PLAIN}  podTemplate: {{nodeSelector: {{disk: ssd}}}}\n  resources: {{limits: {{cpu: 0.5}}}}"
        ))
        .unwrap();
        assert_eq!(cluster.spec.pod_template.node_selector["disk"], "ssd");
        assert_eq!(cluster.spec.resources.limits.cpu.as_deref(), Some("0.5"));
    }

    #[test]
    fn manifest_errors_name_the_invalid_field() {
        for (more, expected) in [
            ("  storage: {sise: 1}", "spec.storage.sise is not a field"),
            ("  podTemplate: {env: [{name: A, valu: b}]}", "spec.podTemplate.env[0].valu is not a field"),
            ("  paused: maybe", "spec.paused: invalid type"),
            ("  replicas: 3", "duplicate entry"),
            ("\tpaused: true", "line 6 is indented with a tab"),
            ("extra: 1", "extra is not a field"),
            ("---\nkind: ConsistentCluster", "2 documents"),
        ] {
            let problems = parse(&format!("{PLAIN}{more}")).unwrap_err().join("; ");
            assert!(problems.contains(expected), "{problems}");
        }
    }
}

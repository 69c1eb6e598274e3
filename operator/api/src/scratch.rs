//! The volume for temporary copies of the data, shared by backups, restores and followers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::quantity;

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ScratchVolume {
    /// Size of the volume, such as 20Gi. Defaults to four times the storage quota, rounded up to a multiple of 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "quantity::read_optional")]
    #[schemars(schema_with = "quantity::size")]
    pub size: Option<String>,
    /// StorageClass of the volume. It must provision volumes dynamically, and should have the reclaim policy Delete.
    /// Defaults to the default class of the Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

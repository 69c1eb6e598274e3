//! The differences between the objects that the operator asked for and those that Kubernetes has.

/// An object with fields that differ from the spec, and that the operator can restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriftedObject {
    /// The kind and the name, such as `Service orders`.
    pub object: String,
    pub fields: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedDrift {
    pub restorable: Vec<DriftedObject>,
    /// Describes each difference that the operator cannot undo.
    pub lasting: Vec<String>,
}

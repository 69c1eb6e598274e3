//! The differences between the objects that the operator asked for and those that Kubernetes has.

/// An object with fields that differ from the spec, and that the operator can restore.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DriftedObject {
    /// The kind and the name, such as `Service orders`.
    pub object: String,
    pub fields: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedDrift {
    /// The objects that have lost the labels by which they are found, and the claims with a label for which a
    /// deployment tool would delete them. The rest of the observation treats them as corrected.
    pub mislabeled: Vec<DriftedObject>,
    pub restorable: Vec<DriftedObject>,
    /// Describes each difference that the operator cannot undo.
    pub lasting: Vec<String>,
}

//! Defines the names, labels and annotations of the objects that the operator owns. Also defines the cluster token,
//! which prevents members of different clusters from connecting to each other.
//!
//! Object names only have to be unique and readable, because destructive calls identify objects by UID and members by
//! ID.

/// On every owned object: the UID of the ConsistentCluster that first created the cluster. The value does not change
/// when another ConsistentCluster adopts the cluster.
pub const LABEL_CLUSTER_UID: &str = "quorate.dev/cluster-uid";
/// On every owned object: the name of the ConsistentCluster.
pub const LABEL_CLUSTER: &str = "quorate.dev/cluster";
/// On StatefulSets, pods and claims: the cluster's incarnation, which increases with each recovery. The label is
/// removed from a terminating pod, so that its member's Service no longer selects the pod.
pub const LABEL_INCARNATION: &str = "quorate.dev/incarnation";
/// On pods and claims: the name of the member.
pub const LABEL_MEMBER: &str = "quorate.dev/member";
/// On the pods of a recovery: `inspect` or `restore`.
pub const LABEL_TASK: &str = "quorate.dev/task";
/// On the pod that copies the source of a replica: `true`.
pub const LABEL_FOLLOWER: &str = "quorate.dev/follower";
/// On the StatefulSets and pods that the PodDisruptionBudget covers. The label is removed when the member is marked for
/// removal.
pub const LABEL_VOTER: &str = "quorate.dev/voter";
/// On objects that have an owner: the name of the ConsistentCluster. PersistentVolumeClaims do not get this label,
/// because tools such as Argo CD delete objects that have the label but have neither an owner nor a manifest.
pub const LABEL_INSTANCE: &str = "app.kubernetes.io/instance";
/// On every managed object: `quorate`.
pub const LABEL_MANAGED_BY: &str = "app.kubernetes.io/managed-by";
pub const MANAGED_BY: &str = "quorate";
/// Labels that the operator or the StatefulSet controller sets on pods and Services.
pub const RESERVED_LABELS: [&str; 6] = [
    "app.kubernetes.io/name",
    LABEL_INSTANCE,
    LABEL_MANAGED_BY,
    "apps.kubernetes.io/pod-index",
    "controller-revision-hash",
    "statefulset.kubernetes.io/pod-name",
];
/// Label and annotation keys with this prefix are reserved for the operator.
pub const RESERVED_PREFIX: &str = "quorate.dev/";

/// On StatefulSets: the member ID, in hexadecimal.
pub const ANNOTATION_MEMBER_ID: &str = "quorate.dev/member-id";
/// On StatefulSets and pods: the hash of the pod template.
pub const ANNOTATION_TEMPLATE_HASH: &str = "quorate.dev/template-hash";
/// On pods: the hash of the pod template without CPU and memory. A pod whose value is current can be resized in place.
pub const ANNOTATION_BASE_HASH: &str = "quorate.dev/base-hash";
/// On pods: the CPU and memory that the operator last requested in place, as JSON. Other resizes are ignored.
pub const ANNOTATION_RESIZED: &str = "quorate.dev/resized";
/// On pods: the resize that the API server refused because the node is too small, as JSON.
pub const ANNOTATION_RESIZE_REFUSED: &str = "quorate.dev/resize-refused";
/// On StatefulSets: `seed` if the pod may bootstrap the cluster, otherwise `member`.
pub const ANNOTATION_START: &str = "quorate.dev/start";
/// On StatefulSets: the existing member that this StatefulSet's member will replace.
pub const ANNOTATION_SUCCEEDS: &str = "quorate.dev/succeeds";
/// On a member's StatefulSet: when the operator last made Kubernetes try again to create a refused pod.
pub const ANNOTATION_RETRIED: &str = "quorate.dev/retried";
/// On StatefulSets: marks the member for removal. The value is the reason, encoded as JSON.
pub const ANNOTATION_RETIRING: &str = "quorate.dev/retiring";
/// On claims: the UID of the StatefulSet that the claim belongs to.
pub const ANNOTATION_RECORD_UID: &str = "quorate.dev/record-uid";
/// On claims: `spec.storage.size` when the operator created or expanded the claim.
pub const ANNOTATION_SIZE: &str = "quorate.dev/size";
/// On claims: the storage class that the spec named, if any.
pub const ANNOTATION_CLASS: &str = "quorate.dev/storage-class";
/// On the peer Service: the cluster ID, in hexadecimal. Once it is set, the operator never bootstraps the cluster
/// again.
pub const ANNOTATION_BOOTSTRAPPED: &str = "quorate.dev/bootstrapped";
/// On the peer Service: the incarnation that `quorate.dev/bootstrapped` refers to. Defaults to 1.
pub const ANNOTATION_BOOTSTRAPPED_INCARNATION: &str = "quorate.dev/bootstrapped-incarnation";
/// On claims: the claim's own UID. If a backup tool copies the claim, the copy keeps the annotation but gets a
/// different UID, which identifies it as a copy.
pub const ANNOTATION_CLAIM_UID: &str = "quorate.dev/claim-uid";
/// On the ConsistentCluster, written by the operator: the cluster's first UID, its incarnation and the origin of its
/// data, as JSON.
pub const ANNOTATION_IDENTITY: &str = "quorate.dev/identity";
/// Set this annotation on a ConsistentCluster to choose which retained volumes it adopts. The value is the
/// `quorate.dev/cluster-uid` label of those volumes, or `none`.
pub const ANNOTATION_ADOPT: &str = "quorate.dev/adopt";
/// On endpoint Services: the member that the Service leads to.
pub const ANNOTATION_TARGET: &str = "quorate.dev/target";
/// On the shared Services and the NetworkPolicy: the hash of what the operator applied.
pub const ANNOTATION_OBJECTS_HASH: &str = "quorate.dev/objects-hash";

/// On the peer Service, the NetworkPolicy and claims: the version of the defaults under which the cluster was created.
/// Unset fields keep those defaults, so that upgrading the operator changes no cluster.
pub const ANNOTATION_DEFAULTS: &str = "quorate.dev/defaults";
/// On the peer Service: the image of the operator that created the cluster. Members run it unless `spec.image` is set.
pub const ANNOTATION_IMAGE: &str = "quorate.dev/founding-image";
/// On claims: the image that the member last ran. A ConsistentCluster without `spec.image` that adopts the claim keeps
/// this image.
pub const ANNOTATION_MEMBER_IMAGE: &str = "quorate.dev/member-image";
/// Set this annotation on a ConsistentCluster to rotate the CA. The value is the SHA-256 hash of the CA to replace, as
/// shown in the annotation `quorate.dev/issuer` of the cluster's Secrets.
pub const ANNOTATION_ROTATE_CA: &str = "quorate.dev/rotate-authority";
/// On pods: the TLS modes of the client and peer listeners, such as `Required/Preferred`.
pub const ANNOTATION_TLS: &str = "quorate.dev/tls";
/// To approve a planned change, set this annotation on the ConsistentCluster to the value of `status.planHash`.
pub const ANNOTATION_APPROVE: &str = "quorate.dev/approve";
/// To promote a replica cluster without its primary, set this annotation on the ConsistentCluster to the value of
/// `status.replica.failoverToken`.
pub const ANNOTATION_FAILOVER: &str = "quorate.dev/failover";
/// To discard a replica cluster's data and copy its source again, set this annotation on the ConsistentCluster to the
/// value of `status.replica.reseedToken`.
pub const ANNOTATION_RESEED: &str = "quorate.dev/reseed";
/// On a ConsistentCluster: an alternative to `spec.maxClusterVersion`. On claims: the value with which the member last
/// ran.
pub const ANNOTATION_MAX_CLUSTER_VERSION: &str = "quorate.dev/max-cluster-version";

/// On StatefulSets: holds the deletion until the member has left the cluster.
pub const FINALIZER_LEAVE: &str = "quorate.dev/leave-before-delete";
/// On the ConsistentCluster: holds the deletion until the members are stopped and the volumes are retained or deleted.
pub const FINALIZER_CLUSTER: &str = "quorate.dev/cluster";

/// The data directory of a member, relative to the root of its volume.
pub const DATA_DIRECTORY: &str = "member";

/// The characters of a member name's suffix. There are no vowels or easily confused characters, so a suffix forms no
/// word and is hard to misread.
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjkmnpqrstvwxz2456789";
const SUFFIX_CHARS: usize = 5;

/// The incarnation of a new cluster. Only a recovery or a restore raises it.
pub const FIRST_INCARNATION: u64 = 1;

/// A hash of the cluster's UID, from which its members' names are derived.
pub fn seed(cluster_uid: &str) -> u64 {
    // Use FNV-1a, because the standard hasher is not guaranteed to be stable across Rust releases.
    cluster_uid
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Returns the name of a new member, such as `orders-b7xk2`. The name is determined by the arguments.
pub fn member(cluster: &str, seed: u64, config_index: u64, attempt: u64) -> String {
    let mut left = mix(seed ^ mix(config_index ^ mix(attempt)));
    let mut name = format!("{cluster}-");
    for _ in 0..SUFFIX_CHARS {
        let count = SUFFIX_ALPHABET.len() as u64;
        name.push(char::from(SUFFIX_ALPHABET[usize::try_from(left % count).expect("below 26")]));
        left /= count;
    }
    name
}

/// Whether the operator could have generated this member name for the cluster.
pub fn is_member_of(cluster: &str, name: &str) -> bool {
    name.strip_prefix(cluster)
        .and_then(|rest| rest.strip_prefix('-'))
        .is_some_and(|suffix| suffix.len() == SUFFIX_CHARS && suffix.bytes().all(|b| SUFFIX_ALPHABET.contains(&b)))
}

/// The final mixing step of splitmix64. Every input bit affects every output bit.
fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The token that the members of one cluster and incarnation share. Members check it at startup, when joining and
/// between peers.
pub fn token(cluster_uid: &str, incarnation: u64) -> String {
    format!("{cluster_uid}-{incarnation}")
}

/// The headless Service for the members' peer listeners. It publishes the addresses of members that are not ready yet.
pub fn peer_service(cluster: &str) -> String {
    format!("{cluster}-peer")
}
/// The Service through which clients reach any ready member.
pub fn client_service(cluster: &str) -> String {
    cluster.to_owned()
}
/// The Service without a selector whose only endpoint is the serving leader, if there is one.
pub fn leader_service(cluster: &str) -> String {
    format!("{cluster}-leader")
}
/// The number of endpoint Services. With three, a client has two left when one node fails.
pub const ENDPOINT_SERVICES: usize = 3;
/// The Services with permanent names that each lead to one voter.
pub fn endpoint_services(cluster: &str) -> [String; ENDPOINT_SERVICES] {
    std::array::from_fn(|slot| format!("{cluster}-endpoint-{slot}"))
}
pub fn budget(cluster: &str) -> String {
    cluster.to_owned()
}
/// The Secret of the cluster's CA. No pod mounts it.
pub fn ca_secret(cluster: &str) -> String {
    format!("{cluster}-tls-ca")
}
/// The Secret with the operator's client certificate.
pub fn admin_secret(cluster: &str) -> String {
    format!("{cluster}-admin-tls")
}
/// Secret for clients to mount.
pub fn client_secret(cluster: &str) -> String {
    format!("{cluster}-client-tls")
}
/// The Secret that a member's pod mounts.
pub fn member_secret(record: &str) -> String {
    format!("{record}-tls")
}
/// The cert-manager Certificate, and its Secret, for a member's peer listener.
pub fn peer_certificate(record: &str) -> String {
    format!("{record}-peer-tls")
}
/// The cert-manager Certificate, and its Secret, for a member's client listener.
pub fn server_certificate(record: &str) -> String {
    format!("{record}-server-tls")
}
pub fn network_policy(cluster: &str) -> String {
    cluster.to_owned()
}
/// The pod of a member's StatefulSet.
pub fn pod(record: &str) -> String {
    format!("{record}-0")
}
/// The PersistentVolumeClaim of a member.
pub fn volume(record: &str) -> String {
    format!("{record}-data")
}
/// The name of the member that owns the PersistentVolumeClaim with this name.
pub fn record_of_volume(volume: &str) -> &str {
    volume.strip_suffix("-data").unwrap_or(volume)
}
/// Label selector of the members' pods.
pub fn selector(cluster_uid: &str) -> String {
    format!("{LABEL_CLUSTER_UID}={cluster_uid},{LABEL_MANAGED_BY}={MANAGED_BY}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_names_are_deterministic_and_depend_on_every_argument() {
        let seed = seed("2f1c");
        let name = member("orders", seed, 7, 0);
        assert_eq!(name, member("orders", seed, 7, 0));
        assert_ne!(name, member("orders", seed, 8, 0));
        assert_ne!(name, member("orders", seed, 7, 1));
        assert!(is_member_of("orders", &name), "{name}");
    }

    #[test]
    fn only_names_generated_for_the_cluster_are_recognized_as_member_names() {
        for name in ["orders", "orders-", "orders-abcde", "orders-b7xk", "orders-b7xk22", "order-b7xk2", "x"] {
            assert!(!is_member_of("orders", name), "{name}");
        }
        assert!(is_member_of("orders", "orders-b7xk2"));
    }

    #[test]
    fn object_names_fit_the_length_limit_with_the_longest_cluster_name() {
        let cluster = "c".repeat(crate::spec::NAME_BYTES_MAX);
        let record = member(&cluster, 1, 1, 1);
        // The `controller-revision-hash` label of a StatefulSet's pod is eleven characters longer than the
        // StatefulSet's name.
        assert!(record.len() + 11 <= 63);
        assert!(pod(&record).len() <= 63 && volume(&record).len() <= 63 && leader_service(&cluster).len() <= 63);
    }
}

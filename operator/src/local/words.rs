//! Adapts the planner's messages to local mode, where members are processes instead of pods.

/// Punctuation that can surround a word.
const MARKS: [char; 8] = [',', ';', ':', '.', '(', ')', '"', '\n'];

/// Replaces the words "pod" and "pods" with "process" and "processes". Names that contain these words are left
/// unchanged.
pub(super) fn of_processes(text: &str) -> String {
    let said = |word: &str| match word.trim_matches(MARKS) {
        "pod" => word.replace("pod", "process"),
        "pods" => word.replace("pods", "processes"),
        _ => word.to_owned(),
    };
    text.split(' ').map(said).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use quorate_plan::Waiting;

    use super::*;

    #[test]
    fn local_mode_messages_replace_the_word_pod_with_process_except_in_names() {
        let member = || "pod-7f2x7".to_owned();
        let starting = Waiting::MemberStarting { member: member(), reason: "the pod does not exist yet".to_owned() };
        let starting = of_processes(&starting.to_string());
        assert!(starting.starts_with("pod-7f2x7 does not answer yet: the process does not exist yet;"), "{starting}");
        let stopping = of_processes(&Waiting::PodStopping { member: member() }.to_string());
        assert!(stopping.contains("process") && stopping.contains("pod-7f2x7"), "{stopping}");
        assert_eq!(of_processes("wait for pods: pod-7f2x7 (pod)"), "wait for processes: pod-7f2x7 (process)");
    }
}

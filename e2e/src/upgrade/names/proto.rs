//! Lists the RPCs, fields and enum values of a .proto file, with their types and numbers.

pub fn declarations(text: &str) -> Vec<String> {
    let code: Vec<&str> = text.lines().filter_map(|line| line.split("//").next()).collect();
    let (mut scope, mut names) = (Vec::new(), Vec::new());
    let code = code.join(" ");
    for statement in code.split_inclusive(['{', '}', ';']) {
        // Field options, such as `[deprecated = true]`, do not affect compatibility.
        let words: Vec<&str> = statement.split(['{', '}', ';', '[']).take(1).flat_map(str::split_whitespace).collect();
        match words.as_slice() {
            ["package", name] => scope.push(*name),
            ["rpc", signature @ ..] => names.push(format!("rpc {}/{}", scope.join("."), signature.join(" "))),
            ["syntax" | "option", ..] => {}
            [.., "=", _] => names.push(format!("proto {}: {}", scope.join("."), words.join(" "))),
            _ => {}
        }
        if statement.ends_with('{') {
            scope.push(words.get(1).copied().unwrap_or_default());
        } else if statement.ends_with('}') {
            scope.pop();
        }
    }
    names
}

#[cfg(test)]
mod tests {
    #[test]
    fn proto_declarations_are_qualified_by_their_scope() {
        let text = "syntax = \"proto3\"; package p; // a { comment
            service S { rpc A(M) returns (stream M) {} }
            message M { enum E { X = 0; } string message = 1 [deprecated = true]; }";
        let expected = ["rpc p.S/A(M) returns (stream M)", "proto p.M.E: X = 0", "proto p.M: string message = 1"];
        assert_eq!(super::declarations(text), expected);
    }
}

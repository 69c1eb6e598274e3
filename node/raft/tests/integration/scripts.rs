//! Compares each script in `tests/scripts` with its recorded output. `UPDATE=1` rewrites the output instead, and
//! `SCRIPT=name` selects the scripts whose path contains `name`.

#[test]
fn every_script_matches_its_recorded_output() {
    let only = std::env::var("SCRIPT").unwrap_or_default();
    let mut failed = Vec::new();
    for (path, script) in crate::script::scripts().into_iter().filter(|(path, _)| path.contains(&only)) {
        println!("{path}");
        let result = crate::script::run(&script);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, result).unwrap();
        } else if result != script {
            let differs = result.lines().zip(script.lines()).find(|(got, wanted)| got != wanted);
            println!("differs: {differs:?}\n{result}");
            failed.push(path);
        }
    }
    assert!(failed.is_empty(), "scripts with different output (UPDATE=1 rewrites them): {failed:#?}");
}

/// The scripts reach situations that are too rare for the simulator's seeds.
#[test]
fn the_specification_allows_every_step_of_every_script() {
    let is_rejected = |(path, script): &(String, String)| {
        println!("{path}");
        std::panic::catch_unwind(|| crate::script::validate(script)).is_err()
    };
    let rejected: Vec<String> =
        crate::script::scripts().into_iter().filter(is_rejected).map(|(path, _)| path).collect();
    assert!(rejected.is_empty(), "scripts that depart from the specification: {rejected:#?}");
}

//! The committed protobuf code is what `build.rs` generates from the .proto files.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

fn files(dir: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry"));
    entries.map(|entry| (entry.file_name(), fs::read(entry.path()).expect("a file"))).collect()
}

#[test]
fn generated_protobuf_code_is_current() {
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../common/proto/src/generated");
    let generated = files(Path::new(env!("OUT_DIR")));
    assert!(generated.len() > 1, "the build script generated nothing");
    if std::env::var_os("UPDATE").is_some() && files(&committed) != generated {
        fs::remove_dir_all(&committed).expect("the directory is writable");
        fs::create_dir(&committed).expect("the directory is writable");
        for (name, content) in &generated {
            fs::write(committed.join(name), content).expect("the directory is writable");
        }
    }
    assert!(files(&committed) == generated, "common/proto/src/generated is out of date: run `cargo xtask generate`");
}

"""Write the Go client as a module zip into a directory that GOPROXY can name, and print its version."""

import hashlib
import json
import sys
import zipfile
from pathlib import Path

MODULE = "quorate.dev/client"
SOURCE = Path(__file__).resolve().parent / "go"


def main(proxy: str, release: str) -> None:
    paths = sorted(path for path in SOURCE.rglob("*") if path.is_file())
    files = {path.relative_to(SOURCE).as_posix(): path.read_bytes() for path in paths}
    # Go caches a version forever, so the version must change with the content.
    version = f"v{release}-h{hashlib.sha256(repr(files).encode()).hexdigest()[:12]}"
    out = Path(proxy, MODULE, "@v")
    out.mkdir(parents=True, exist_ok=True)
    (out / "list").write_text(f"{version}\n")
    (out / f"{version}.info").write_text(json.dumps({"Version": version}))
    (out / f"{version}.mod").write_bytes(files["go.mod"])
    with zipfile.ZipFile(out / f"{version}.zip", "w") as archive:
        for name, content in files.items():
            archive.writestr(f"{MODULE}@{version}/{name}", content)
    print(version)


if __name__ == "__main__":
    main(*sys.argv[1:])

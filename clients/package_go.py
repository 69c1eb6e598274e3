"""Write the Go client as a module zip into a directory that GOPROXY can name."""

import json
import sys
import zipfile
from pathlib import Path

MODULE = "quorate.dev/client"
SOURCE = Path(__file__).resolve().parent / "go"


def main(proxy: str, release: str) -> None:
    paths = sorted(path for path in SOURCE.rglob("*") if path.is_file())
    files = {path.relative_to(SOURCE).as_posix(): path.read_bytes() for path in paths}
    version = f"v{release}"
    out = Path(proxy, MODULE, "@v")
    out.mkdir(parents=True, exist_ok=True)
    (out / "list").write_text(f"{version}\n")
    (out / f"{version}.info").write_text(json.dumps({"Version": version}))
    (out / f"{version}.mod").write_bytes(files["go.mod"])
    with zipfile.ZipFile(out / f"{version}.zip", "w") as archive:
        for name, content in files.items():
            # A fixed timestamp keeps the zip reproducible.
            entry = zipfile.ZipInfo(f"{MODULE}@{version}/{name}", date_time=(2000, 1, 1, 0, 0, 0))
            entry.external_attr = 0o644 << 16
            archive.writestr(entry, content)


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Generate the libraries' error tables and the Go and Python message types, or check that they are current.

The error tables come from errors.json, and the message types from common/proto.

Protobuf runtimes have one registry per process. Types that etcd packages also define are therefore generated under
private file and package names, which does not change the wire format.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import error_tables

CLIENTS = Path(__file__).resolve().parent
PROTO = CLIENTS.parent / "common/proto/proto"
SOURCES = {
    "mvcc": "etcd/mvccpb/kv.proto",
    "authpb": "etcd/authpb/auth.proto",
    **{name: f"etcd/etcdserverpb/{name}.proto" for name in ("header", "kv", "watch", "lease", "auth", "maintenance")},
    "lock": "etcd/v3lockpb/lock.proto",
    "election": "etcd/v3electionpb/election.proto",
    "register": "quorate/v1/register.proto",
    "transactions": "quorate/v1/transactions.proto",
}
GO_MODULE = "quorate.dev/client"
GO_PACKAGES = {
    "lock": "internal/lockpb",
    "election": "internal/lockpb",
    "register": "quoratepb",
    "transactions": "quoratepb",
}


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def private_copy(source: Path) -> str:
    text = re.sub(r"//.*", "", source.read_text(encoding="utf-8"))
    return re.sub(r"^package ", "package quorate.client.", text, flags=re.MULTILINE)


def protoc(*args: str) -> None:
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *args], check=True)


def without_version_check(module: str) -> str:
    """Remove the check that refuses every protobuf runtime older than protoc.

    The rest of a module uses only the builder API of protobuf 3.20. The suite runs on the oldest supported runtime.
    """
    module = module.replace("from google.protobuf import runtime_version as _runtime_version\n", "")
    module, count = re.subn(r"_runtime_version\.ValidateProtobufRuntimeVersion\([^)]*\)\n", "", module)
    if count != 1:
        sys.exit("protoc's version check has changed: update without_version_check")
    return module


def generate_python(work: Path, out: Path) -> None:
    for name, source in SOURCES.items():
        text = private_copy(PROTO / source)
        for imported, path in SOURCES.items():
            text = text.replace(f'"{path}"', f'"quorate/_proto/{imported}.proto"')
        write(work / f"quorate/_proto/{name}.proto", text)
    out.mkdir(parents=True)
    protoc(f"-I{work}", f"--python_out={out}", f"--pyi_out={out}", *(f"quorate/_proto/{n}.proto" for n in SOURCES))
    for module in out.glob("quorate/_proto/*_pb2.py"):
        write(module, without_version_check(module.read_text(encoding="utf-8")))


def generate_go(work: Path, out: Path) -> None:
    plugin = work / "protoc-gen-go"
    build = ["go", "build", "-o", str(plugin), "google.golang.org/protobuf/cmd/protoc-gen-go"]
    subprocess.run(build, cwd=CLIENTS / "go", check=True)
    args = [f"--plugin={plugin}", f"--go_out={out}", f"--go_opt=module={GO_MODULE}"]
    for name, path in SOURCES.items():
        if name in GO_PACKAGES:
            copy = f"quorate/client/{name}.proto"
            write(work / copy, private_copy(PROTO / path))
            args += [f"--go_opt=M{copy}={GO_MODULE}/{GO_PACKAGES[name]}", copy]
        else:
            args.append(f"--go_opt=M{path}=go.etcd.io/etcd/api/v3/{Path(path).parent.name}")
    out.mkdir(parents=True)
    protoc(f"-I{work}", f"-I{PROTO}", *args)


def generate_error_tables(out: Path) -> None:
    table = error_tables.read_table(CLIENTS / "errors.json")
    for path, render in error_tables.RENDERERS.items():
        write(out / path, render(table))


def generated_files(root: Path) -> dict[Path, str]:
    patterns = ["go/**/*.pb.go", "python/src/quorate/_proto/*_pb2.py*", *error_tables.RENDERERS]
    paths = [path for pattern in patterns for path in root.glob(pattern)]
    return {path.relative_to(root): path.read_text(encoding="utf-8") for path in paths}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a file is out of date")
    check = parser.parse_args().check
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        generate_python(work, work / "out/python/src")
        generate_go(work, work / "out/go")
        generate_error_tables(work / "out")
        fresh, present = generated_files(work / "out"), generated_files(CLIENTS)
    stale = sorted(path for path in fresh | present if fresh.get(path) != present.get(path))
    if check and stale:
        sys.exit(f"out of date: {', '.join(map(str, stale))}; run `UPDATE=1 cargo xtask test clients`")
    for path in stale:
        if path in fresh:
            write(CLIENTS / path, fresh[path])
        else:
            (CLIENTS / path).unlink()


if __name__ == "__main__":
    main()

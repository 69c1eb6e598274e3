#!/bin/sh
# Reads a key as fresh as it must be:
#
#   read.sh KEY [LEVEL [TOKEN]]
#
# LEVEL is linearizable, lease, sequential, causal, bounded=5s or eventual (docs/develop/reads.md). Prints the value, and the token of what was
# seen: the next read that sends it sees as much, from any member. Needs grpcurl in the PATH, and QUORATE_MEMBER with an address unless a
# member listens on 127.0.0.1:2379.
set -eu
: "${1:?name a KEY}"
proto=$(dirname "$0")/../../node/proto/proto
key=$(printf %s "$1" | base64 -w 0)
level=${2:-linearizable}
set -- -H "quorate-consistency: $level" ${3:+-H "quorate-session: $3"}

answer=$(grpcurl -v -plaintext -max-time 10 -import-path "$proto" -proto etcd/etcdserverpb/kv.proto "$@" \
    -d "{\"key\":\"$key\"}" "${QUORATE_MEMBER:-127.0.0.1:2379}" etcdserverpb.KV/Range)
printf '%s\n' "$answer" | sed -n 's/^ *"value": "\(.*\)".*/\1/p' | base64 -d
echo
printf '%s\n' "$answer" | sed -n '/^Response trailers/,$ s/^quorate-session: //p'

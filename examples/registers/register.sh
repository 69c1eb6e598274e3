#!/bin/sh
# Reads a quorum register, or writes it:
#
#   register.sh KEY
#   register.sh KEY VALUE
#
# Needs grpcurl in the PATH, and QUORATE_MEMBERS with the addresses of members, such as "127.0.0.1:2379 127.0.0.1:3379". The first one that can
# answer does: a register needs no leader, only a majority of the members (docs/develop/registers.md).
#
# Exits with 0 on success, 1 if nothing was done, and 2 if a write may still take effect.
set -eu
: "${1:?name a KEY}"
proto=$(dirname "$0")/../../node/proto/proto
key=$(printf %s "$1" | base64 -w 0)
if [ $# -gt 1 ]; then
    call=Write request="{\"key\":\"$key\",\"value\":\"$(printf %s "$2" | base64 -w 0)\"}"
else
    call=Read request="{\"key\":\"$key\"}"
fi

for member in ${QUORATE_MEMBERS:-127.0.0.1:2379}; do
    if answer=$(grpcurl -plaintext -connect-timeout 1 -max-time 5 -import-path "$proto" -proto quorate/v1/register.proto \
        -d "$request" "$member" "quorate.v1.Register/$call" 2>&1); then
        [ $call = Write ] || printf '%s' "$answer" | sed -n 's/^ *"value": "\(.*\)".*/\1/p' | base64 -d
        [ $call = Write ] || echo
        exit
    fi
    printf '%s\n' "$answer" >&2
    # Repeating a write that took effect would overwrite later values, so only a certain failure is retried.
    case $call:$answer in
    Read:* | *"Failed to dial"* | *"nothing was "* | *"no registers yet"* | *"not supported for learner"* | *"etcdserver: this member"*) ;;
    *)
        echo "the outcome of the write is unknown; it was not repeated" >&2
        exit 2
        ;;
    esac
done
exit 1

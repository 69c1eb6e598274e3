#!/bin/sh
# Moves an amount from an account in one cluster to an account in another: in both, or in neither.
#
#   transfer.sh FROM-PARTICIPANT FROM-ACCOUNT TO-PARTICIPANT TO-ACCOUNT AMOUNT
#
# Needs quoratectl in the PATH, and QUORATE_ENDPOINTS with client URLs of the cluster that coordinates. That cluster must have both
# participants in its settings (docs/develop/transactions.md). For TLS or a login, also set the variables that `quoratectl --help` lists.
# Accounts are keys whose values are whole numbers.
set -eu
from=$1 from_account=$2 to=$3 to_account=$4 amount=$5

# Runs a transaction, and leaves what it printed in $output. Fails if the transaction was aborted, and exits after any other error.
execute() {
    output=$(quoratectl tx execute "$@" 2>&1) && return
    case "$? $output" in "1 "*aborted*) return 1 ;; esac
    echo "$output" >&2
    exit 2
}

balance() {
    echo "$output" | awk -v name="$1" '$2 == "at" { here = $1 } here == name && /=/ { sub(/.*=/, ""); print }'
}

while :; do
    # A transaction that only reads gives both balances as of one moment. It is aborted if others lock an account for too long.
    execute --lock-wait 2s "$from:" get "$from_account" "$to:" get "$to_account" || continue
    have=$(balance "$from") there=$(balance "$to")
    [ -n "$have" ] && [ -n "$there" ] || { echo "$from_account or $to_account is not there: put a number into it first" >&2; exit 1; }
    [ "$have" -ge "$amount" ] || { echo "$from_account has $have, and $amount are wanted" >&2; exit 1; }
    # The compares refuse balances that have changed since they were read. Then it is tried again.
    execute "$from:" if "$from_account=$have" put "$from_account=$((have - amount))" \
        "$to:" if "$to_account=$there" put "$to_account=$((there + amount))" && break
done
echo "$output"

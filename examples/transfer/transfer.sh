#!/bin/sh
# Moves an amount from an account in one cluster to an account in another: in both, or in neither.
#
#   transfer.sh FROM-PARTICIPANT FROM-ACCOUNT TO-PARTICIPANT TO-ACCOUNT AMOUNT
#
# Needs quorate-tx in the PATH, QUORATE_TX_ENDPOINT with a client URL of the cluster that coordinates, and both participants in its settings
# (docs/develop/transactions.md). For https:// also QUORATE_TX_CACERT, QUORATE_TX_CERT and QUORATE_TX_KEY. Accounts are keys whose values are whole numbers.
set -eu
from=$1 from_account=$2 to=$3 to_account=$4 amount=$5

balance() {
    echo "$found" | awk -v name="$1" '$2 == "at" { here = $1 } here == name && /=/ { sub(/.*=/, ""); print }'
}

while :; do
    # A transaction that only reads gives both balances as of one moment. It is aborted if others lock an account for too long.
    found=$(quorate-tx --lock-wait 2000 "$from:" get "$from_account" "$to:" get "$to_account") || {
        [ $? -eq 1 ] || exit 2
        continue
    }
    have=$(balance "$from") there=$(balance "$to")
    [ -n "$have" ] && [ -n "$there" ] || { echo "$from_account or $to_account is not there: put a number into it first" >&2; exit 1; }
    [ "$have" -ge "$amount" ] || { echo "$from_account has $have, and $amount are wanted" >&2; exit 1; }
    # The compares refuse balances that have changed since they were read. Then it is tried again.
    quorate-tx "$from:" if "$from_account=$have" put "$from_account=$((have - amount))" \
        "$to:" if "$to_account=$there" put "$to_account=$((there + amount))" && exit
    [ $? -eq 1 ] || exit 2
done

#!/usr/bin/env bash
# Sells items under a fenced lock, in three loops, until none are left: inventory.sh SECRET_DIR SELLER.
export QUORATE_SECRET_DIR=$1 SELLER=$2 SOLD_OUT=10

sell() {
  left=$(quoratectl get inventory/stock --print-value-only) || return
  [ "$left" -gt 0 ] || return "$SOLD_OUT"
  echo "selling $left"
  sleep 0.02 # The payment.
  quoratectl txn put "inventory/stock=$((left - 1))" put "inventory/sales/$left=$SELLER" > /dev/null && echo "sold $left"
}
export -f sell

for _ in 1 2 3; do
  until quoratectl lock inventory/lock --ttl 2s -- bash -c sell; [ $? = "$SOLD_OUT" ]; do :; done &
done
wait

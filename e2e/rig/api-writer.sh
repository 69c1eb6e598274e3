#!/bin/bash
# api-writer.sh NAMESPACE: creates ConfigMaps through this node's API server until it is stopped. For each one that the server
# acknowledges, it appends the time in milliseconds, the name and the UID to /var/log/NAMESPACE.log.
set -u
conf=/etc/kubernetes/admin.conf
for part in client-certificate client-key; do
    sed -n "s/^ *$part-data: //p" $conf
done | while read -r encoded; do base64 -d <<<"$encoded"; done >/run/api-writer.pem

while :; do
    name=$HOSTNAME-${EPOCHREALTIME/./}
    if answer=$(curl -fs -m 2 --cacert /etc/kubernetes/pki/ca.crt --cert /run/api-writer.pem -H 'Content-Type: application/json' \
        -d "{\"metadata\": {\"name\": \"$name\"}}" "https://localhost:6443/api/v1/namespaces/$1/configmaps") &&
        [[ $answer =~ \"uid\":\ *\"([^\"]+) ]]; then
        echo "$((${EPOCHREALTIME/./} / 1000)) $name ${BASH_REMATCH[1]}" >>"/var/log/$1.log"
    fi
    sleep 0.25
done

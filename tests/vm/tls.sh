# shellcheck shell=bash
# The guest's part of prove-tls.sh. The node is at $HOST.
set -euo pipefail
. ./lib.sh
modprobe nbd

# connect CLIENT VOLUME DEVICE
connect() {
    nbd-client "${HOST:?}" "$3" -name "$2" -tlshostname holdfast \
        -cacertfile "$1/ca-cert.pem" -certfile "$1/client-cert.pem" -keyfile "$1/client-key.pem"
}

# refused CAUSE COMMAND…
refused() {
    if "${@:2}" >/tmp/said 2>&1; then fail "let in: ${*:2}"; fi
    grep -q "$1" /tmp/said || fail "not told '$1': $(cat /tmp/said)"
}

say "a writer makes a file system"
connect writer db /dev/nbd0
mkdir -p /mnt
mkfs.ext4 -q /dev/nbd0
mount /dev/nbd0 /mnt
head -c 8M /dev/urandom >/tmp/file

say "others are told why not"
refused 'was revoked' connect revoked db /dev/nbd1
refused 'expired .* ago' connect expired db /dev/nbd1
refused 'not for this volume' connect writer other /dev/nbd1
refused 'no certificate' nbd-client "$HOST" /dev/nbd1 -name db -tlshostname holdfast -cacertfile writer/ca-cert.pem
cp /tmp/file /mnt/
umount /mnt
nbd-client -d /dev/nbd0

say "a reader finds what was written, and cannot write"
connect reader db /dev/nbd2
refused 'not permitted' dd if=/dev/zero of=/dev/nbd2 bs=4k count=1 oflag=direct
mount -o ro /dev/nbd2 /mnt
cmp /tmp/file /mnt/file
say "all is well"

# shellcheck shell=bash
# In a guest: an application that writes to the volume db, which is mounted on /srv/db.

helper_pid() { grep -Po '"helper": \K[0-9]+' /run/holdfast/device/db.json; }
kill_helper() {
    kill -KILL "$(helper_pid)"
    soon says dead holdfast device list
}
write_block() { dd if=/dev/urandom "of=/dev/holdfast/$1" bs=4096 seek=140000 count=1 oflag=direct conv=nocreat status=none; }

# Appends and syncs one line at a time, and records each latency in milliseconds.
append() {
    local line=0 began
    until [ -e /tmp/stop ]; do
        began=${EPOCHREALTIME/./}
        echo $((++line)) >>/srv/db/lines
        sync /srv/db/lines
        echo $(((${EPOCHREALTIME/./} - began) / 1000)) >>/tmp/waits
    done
}
acknowledged() { wc -l </tmp/waits; }
is_beyond() { [ "$(acknowledged)" -gt "$1" ] || [ ! -e "/proc/$writer" ]; }
# goes_on EVENT: checks that writes continue after the event, and prints the longest pause.
goes_on() {
    soon is_beyond $(($(acknowledged) + ${LINES_EACH:-10}))
    [ -e "/proc/$writer" ] || fail "$1: the application has had an error"
    say "$1: longest wait $(tail -n "+$((seen + 1))" /tmp/waits | sort -n | tail -1) ms"
    seen=$(acknowledged)
}

start_load() {
    rm -f /tmp/stop
    : >/tmp/waits
    dmesg -c >/dev/null
    append &
    writer=$! seen=0
    # fio keeps requests of all sizes in flight.
    fio --name=load --filename=/srv/db/load --size=4M --rw=randwrite --bsrange=4k-1M --direct=1 --ioengine=libaio \
        --iodepth=8 --rate="${RATE:-1m}" --verify=crc32c --loops=100000 --eta=never --output=/tmp/fio &
    load=$!
    soon test -s /srv/db/load
    goes_on nothing
}
stop_load() {
    touch /tmp/stop
    wait "$writer"
    kill "$load" || fail "fio has had an error: $(cat /tmp/fio)"
    wait "$load" || true
}

start_supervisor() {
    holdfast device keep --hand-over &
    supervisor=$!
    soon holdfast device keep --check
}
replace_supervisor() {
    previous=$supervisor helper=$(helper_pid)
    kill -TERM "$previous"
    holdfast device keep --hand-over &
    supervisor=$!
    wait "$previous"
    soon test ! -e "/proc/$helper"
    goes_on "a new supervisor takes the device over"
}
# Later steps restart helpers by hand.
kill_supervisor() {
    kill -KILL "$supervisor"
    wait "$supervisor" || rm /run/holdfast/device/.keeper.sock
}

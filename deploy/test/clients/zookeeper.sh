# shellcheck shell=bash
# Each write creates a znode. The client is slow to start, so one process runs until its first
# error.
zk() { zkCli.sh -timeout 6000 -server zookeeper:2181 "$@" 2>&1; }
prepare() { [[ $(zk create /writes) =~ (Created|exists:)\ /writes ]]; }
# shellcheck disable=SC2154 # record sets $record.
put() {
    local i=0
    : >/tmp/errors
    until [ -s /tmp/errors ]; do
        record "$1.$((++i))"
        echo "create /writes/$1.$i $record" || break
        sleep 0.2
    done | zk | sed -un -e '/KeeperErrorCode/w /tmp/errors' -e 's|.*Created /writes/\([0-9.]*\).*|\1|p'
}
# A znode that cannot be read counts as missing.
list() { { sed 's|.* |get /writes/|' "$LEDGER" && echo quit; } | { zk || true; } | whole; }

# shellcheck shell=bash
# A write is a field of a hash.
redis() { REDISCLI_AUTH=$PASSWORD timeout "$REQUEST_S" redis-cli -e -h redis "$@"; }
prepare() { redis PING; }
put() { [ "$(redis HSET writes "$1" "$2")" = 1 ] && echo "$1"; }
list() { redis HVALS writes | whole; }

# shellcheck shell=bash
# A write is an object.
BUCKET=http://s3:7070/writes
s3() { http --aws-sigv4 aws:amz:us-east-1:s3 --user "admin:$PASSWORD" "$@"; }
prepare() { s3 --head "$BUCKET" || s3 -X PUT "$BUCKET"; }
put() { s3 -X PUT -H 'Content-Type: text/plain' --data-binary "$2" "$BUCKET/$1" && echo "$1"; }
list() { sed "s|.* |$BUCKET/|" "$LEDGER" | get_records s3; }

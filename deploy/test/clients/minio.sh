# shellcheck shell=bash source-path=SCRIPTDIR
# A write is an object, as in the other S3 server.
. "$(dirname "$0")/s3.sh"
BUCKET=http://minio:9000/writes

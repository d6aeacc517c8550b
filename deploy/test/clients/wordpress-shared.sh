# shellcheck shell=bash
# The Service spreads the requests, so each replica also serves uploads that the other one has written.
# shellcheck source=deploy/test/clients/wordpress.sh
. "$(dirname "$0")/wordpress.sh"

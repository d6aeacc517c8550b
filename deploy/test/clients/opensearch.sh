# shellcheck shell=bash
# A write is a log line, indexed as a document. The status 201 acknowledges it.
index() { http -H 'Content-Type: application/json' "http://opensearch:9200/writes$1" "${@:2}"; }
prepare() { index '' --head || index '' -X PUT --data '{"settings": {"number_of_replicas": 0}}'; }
put() { [[ $(index "/_create/$1" -X PUT --data "{\"n\": $1, \"message\": \"$2\"}") = *'"result":"created"'* ]] && echo "$1"; }
# Lists the documents through the search API, whose pages have at most 10,000 hits.
list() {
    local last from page=10000
    last=$(sed -n '$s/.* //p' "$LEDGER")
    index /_refresh -X POST >/dev/null || return
    for ((from = 0; from <= last; from += page)); do
        index "/_search?allow_partial_search_results=false&size=$page" --write-out '\n' \
            --data "{\"query\": {\"range\": {\"n\": {\"gte\": $from, \"lt\": $((from + page))}}}}" |
            tr , '\n' | sed -n 's/^ *"message": *"\([^"]*\)".*/\1/p' | whole || return
    done
}

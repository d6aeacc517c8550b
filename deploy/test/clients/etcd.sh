# shellcheck shell=bash
# Each write stores a key. The client uses etcd's HTTP gateway, because the image with etcdctl has
# no shell.
kv() { http "http://etcd:2379/v3/kv/$1" --data "$2"; }
encoded() { base64 -w0 <<<"$1"; }
prepare() { http http://etcd:2379/health; }
put() { [[ $(kv put "{\"key\": \"$(encoded "w$1")\", \"value\": \"$(encoded "$2")\"}") = *'"revision"'* ]] && echo "$1"; }
list() {
    kv range "{\"key\": \"$(encoded w)\", \"range_end\": \"$(encoded x)\"}" |
        tr , '\n' | sed -n 's/^ *"value": *"\([^"]*\)".*/\1/p' | base64 -d | whole
}

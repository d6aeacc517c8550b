# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# The tables of results, and the state of the cluster after a failure.

# record SUBJECT EVENT SECONDS ACKNOWLEDGED FOUND
record() { printf '| %s | %s | %s | %s | %s |\n' "$@" | tee -a "$scratch/results"; }

# Whether a step is repeated.
is_measurement() { [ -n "$(printf '%s\n' "${steps[@]}" | sort | uniq -d)" ]; }

print_results() {
    [ -s "$scratch/results" ] || return 0
    printf '%s\n' '' '| Subject | After | Pause, s | Acknowledged | Found |' '|---|---|--:|--:|--:|'
    cat "$scratch/results"
    is_measurement || return 0
    printf '%s\n' '' '| Subject | After | Median, s | Runs, s |' '|---|---|--:|---|'
    LC_ALL=C sort -t'|' -k2,3 -k4,4n "$scratch/results" | LC_ALL=C awk -F'|' '
        function flush() { if (n > 1) printf "|%s| %.1f |%s|\n", key, (run[int((n + 1) / 2)] + run[int(n / 2) + 1]) / 2, runs }
        $2 "|" $3 != key { flush(); key = $2 "|" $3; n = 0; runs = "" }
        { run[++n] = $4; runs = runs $4 }
        END { flush() }'
}

print_diagnostics() {
    local pod
    k get nodes -o 'custom-columns=NODE:metadata.name,TAINTS:spec.taints[*].key'
    k get pods --all-namespaces -o wide
    k get pvc,volumeattachments
    k get events --all-namespaces --field-selector type=Warning --sort-by lastTimestamp | tail -30
    system exec "$(pod_of node "$spared")" -c node -- holdfast status
    for pod in $(system get pods -o name); do
        system logs "$pod" --all-containers --prefix --ignore-errors --tail 6 --request-timeout 5s
    done
}

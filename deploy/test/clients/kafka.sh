# shellcheck shell=bash
# A write is a message, acknowledged with acks=all. It holds only its id; the consumer checks its CRC.
kafka() { LOG_DIR=/tmp "/opt/kafka/bin/kafka-$1.sh" --bootstrap-server kafka:9092 --topic writes "${@:2}"; }
prepare() { kafka topics --create --if-not-exists --partitions 1; }
put() {
    local line acknowledged='"producer_send_success".*"value":"([0-9.]+)"'
    printf '%s\n' "request.timeout.ms=${REQUEST_S}000" socket.connection.setup.timeout{,.max}.ms=1000 >/tmp/producer
    kafka verifiable-producer --producer.config /tmp/producer --acks -1 --throughput 20 --value-prefix "$1" |
        while read -r line; do
            if [[ $line =~ $acknowledged ]]; then echo "${BASH_REMATCH[1]}"; fi
        done
}
list() {
    local end
    end=$(kafka get-offsets) || return
    kafka console-consumer --partition 0 --offset earliest --max-messages "${end##*:}" --timeout-ms 60000
}

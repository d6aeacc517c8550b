# shellcheck shell=bash
# A write is a document, acknowledged with journal=true. The shell is slow to start, so it stays and retries by itself.
export HOME=/tmp
mkdir -p ~/.mongodb/mongosh
echo '{"enableTelemetry": false, "updateURL": "", "snippetIndexSourceURLs": ""}' >~/.mongodb/mongosh/config
mongo() {
    local timeouts="connectTimeoutMS=${CONNECT_S}000&serverSelectionTimeoutMS=${REQUEST_S}000&socketTimeoutMS=${REQUEST_S}000"
    mongosh --quiet "mongodb://root:$PASSWORD@mongodb/test?authSource=admin&journal=true&$timeouts" --eval "$1"
}
prepare() { mongo 'db.writes.findOne()'; }
put() {
    mongo "for (let i = 1; ; i++) {
        const id = '$1.' + i
        try {
            if (db.writes.insertOne({_id: id, record: (id + '-').repeat(200)}).acknowledged) print(id)
        } catch (error) {
            console.error(error.message)
        }
        sleep(100)
    }" | grep --line-buffered -xE '[0-9]+\.[0-9]+'
}
list() { mongo 'print(db.writes.find().toArray().map(it => it.record).join("\n"))' | whole; }

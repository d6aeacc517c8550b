# shellcheck shell=bash
# A write is a committed row.
sql() { PGPASSWORD=$PASSWORD timeout "$REQUEST_S" psql -XqAt -h "${SERVER:-postgresql}" -U postgres -c "$1"; }
prepare() { sql 'CREATE TABLE IF NOT EXISTS writes (id bigint PRIMARY KEY, record text)'; }
put() { sql "INSERT INTO writes VALUES ($1, '$2')" && echo "$1"; }
list() { sql 'SELECT record FROM writes' | whole; }

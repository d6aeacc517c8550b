# shellcheck shell=bash
# A write is a committed row.
sql() { MYSQL_PWD=$PASSWORD timeout "$REQUEST_S" mysql -BN --connect-timeout "$CONNECT_S" -h mysql -u app app -e "$1"; }
prepare() { sql 'CREATE TABLE IF NOT EXISTS writes (id bigint PRIMARY KEY, record text)'; }
put() { sql "INSERT INTO writes VALUES ($1, '$2')" && echo "$1"; }
list() { sql 'SELECT record FROM writes' | whole; }

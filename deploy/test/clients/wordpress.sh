# shellcheck shell=bash
# A write is an upload: a row in the database and a file on the other volume. It is found by the row, then read.
call() {
    http "http://$APPLICATION/xmlrpc.php" -H 'Content-Type: text/xml' --data-binary \
        "<methodCall><methodName>$1</methodName><params>$(printf '<param><value>%s</value></param>' \
            '<int>1</int>' '<string>admin</string>' "<string>$PASSWORD</string>" "<struct>$2</struct>")</params></methodCall>"
}
member() { echo "<member><name>$1</name><value><$2>$3</$2></value></member>"; }

prepare() {
    http "http://$APPLICATION/wp-admin/install.php?step=2" -o /dev/null -d weblog_title=Test -d user_name=admin -d blog_public=0 \
        -d admin_email=admin@wordpress.invalid -d "admin_password=$PASSWORD" -d "admin_password2=$PASSWORD"
}
put() {
    local file
    file=$(member name string "$1.txt" && member type string text/plain && member bits base64 "$(base64 -w0 <<<"$2")")
    [[ $(call wp.uploadFile "$file") = *attachment_id* ]] && echo "$1"
}
# The list is paged to stay within PHP's memory limit. Pages overlap, because uploads within the
# same second have no stable order.
list() {
    local offset urls page=500
    for ((offset = 0; ; offset += page - 50)); do
        urls=$(call wp.getMediaLibrary "$(member number int $page && member offset int $offset)" |
            sed -n 's|.*<name>link</name><value><string>\([^<]*\)<.*|\1|p') || return
        [ -n "$urls" ] || return 0
        get_records http <<<"$urls" || return
    done
}

#!/bin/sh
# Makes restored.zip and bumped.zip in the current directory. It needs etcdutl and python3 on PATH.
set -eu
dir=$(mktemp -d)
gzip -dc ../../../../../backup/restore/testdata/3.6.db.gz >"$dir/db"
etcdutl snapshot restore "$dir/db" --data-dir "$dir/restored"
etcdutl snapshot restore "$dir/db" --data-dir "$dir/bumped" --bump-revision 1000 --mark-compacted
for name in restored bumped; do
	truncate -s 4096 "$dir/$name"/member/wal/*.wal # the rest is preallocated space
	rm -f "$name.zip" "$dir/$name"/member/wal/*.tmp
	python3 -m zipfile -c "$name.zip" "$dir/$name/member"
done
rm -r "$dir"

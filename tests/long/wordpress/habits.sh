#!/usr/bin/env bash
# Usage: habits.sh WORD
# What the owner of the projects in /srv does on their machine. Each habit changes something to WORD, and prints its name with what
# visitors or the backup then have, or with "fails". $COMPOSE is "docker compose" or "hypercore", $SITE is the site's URL, and $OFFICE is a
# folder of another machine.
# shellcheck disable=SC2317 # the loop at the end calls the functions
word=$1
backup=$OFFICE/backup

visit() { curl --silent --show-error --fail --max-time 60 --noproxy '*' "$SITE/$1"; }

reload() {
  cd /srv/proxy
  sed -i "s|respond /motto .*|respond /motto $word|" conf/Caddyfile
  $COMPOSE exec -T caddy caddy reload --config /etc/caddy/Caddyfile >&2
  visit motto
}

pull() {
  echo "<?php if (isset(\$_GET['release'])) exit('$word');" >"$OFFICE/blog/plugins/release.php"
  git -C "$OFFICE/blog" commit --quiet --all --message "$word"
  git -C /srv/blog pull --quiet --ff-only
  visit '?release'
}

drop() {
  echo "$word" >"/srv/uploads/dropped-$word.txt"
  find /srv/uploads -name 'dropped-*' ! -name "dropped-$word.txt" -delete
  visit "wp-content/uploads/dropped-$word.txt"
  visit "gallery/dropped-$word.txt"
}

mirror() {
  rsync --archive --delete /srv/uploads/ "$backup/uploads"
  diff --recursive /srv/uploads "$backup/uploads"
  cat "$backup"/uploads/dropped-*
}

archive() {
  tar --create --file "$OFFICE/draft.tar" --directory /srv uploads blog/plugins proxy/conf
  mv "$OFFICE/draft.tar" "$backup/site.tar"
  tar --extract --to-stdout --file "$backup/site.tar" | grep --text --only-matching --word-regexp "$word"
}

# The sidecar, which keeps the database open, has noted WORD in it.
database() {
  sqlite3 -cmd '.timeout 60000' /srv/blog/state/jobs.db ".backup $backup/jobs.db"
  sqlite3 "$backup/jobs.db" 'pragma integrity_check' 'select word from notes order by rowid desc limit 1'
}

for habit in reload pull drop mirror archive database; do
  result=$(set -e; "$habit")
  status=$?
  [ $status = 0 ] || result=fails
  echo "$habit: ${result//$'\n'/ }"
done

/** Notes each POST before it reads the body, and takes so long that some requests are always under way. */
export const ORDER = /* sh */ `#!/bin/sh
bytes=0
if [ "$REQUEST_METHOD" = POST ]; then
  echo "$QUERY_STRING" >>/data/orders && sync /data/orders || exit
  bytes=$(head -c "$CONTENT_LENGTH" | wc -c)
fi
case $QUERY_STRING in report) touch /tmp/report; sleep 10 ;; *) sleep 0.3 ;; esac
page="$QUERY_STRING $bytes"
printf 'Connection: close\\r\\nContent-Length: %s\\r\\n\\r\\n%s\\n' "$((\${#page} + 1))" "$page"
`;

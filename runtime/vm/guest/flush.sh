#!/bin/sh
# Writes the guest's caches. With virtiofs, only the pages of mapped files can be left, and a sync without need would wait for whole file
# systems of the node.
echo 2>/dev/null >/proc/sys/vm/stat_refresh
if [ -e /dev/vda ] || grep -Eq '^(Dirty|Writeback|WritebackTmp): +[1-9]' /proc/meminfo; then sync; fi

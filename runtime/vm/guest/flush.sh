#!/bin/sh
# Flushes the guest's caches, if anything is dirty. With virtiofs, only the pages of memory-mapped files can
# be dirty, and an unnecessary sync would wait for whole file systems of the host.
echo 2>/dev/null >/proc/sys/vm/stat_refresh
if [ -e /dev/vda ] || grep -Eq '^(Dirty|Writeback|WritebackTmp): +[1-9]' /proc/meminfo; then sync; fi

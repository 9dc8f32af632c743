/**
 * Mounts a FUSE file system whose server never responds at $0, in a private mount namespace. The timeout
 * releases a test that blocks on it.
 */
export const SILENT_FILE_SERVER = /* sh */ `exec 3<>/dev/fuse
mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 silent "$0" && echo ready && exec timeout 120 cat`;

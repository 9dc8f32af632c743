/**
 * Imitates a Mac: an ordinary user, no /proc, and only the programs in `$0/bin`. Only the link through which Deno for
 * Linux finds itself remains.
 */
export const AS_ON_A_MAC = /* sh */ `mount -t tmpfs none /proc; mkdir /proc/self
ln -s "$0/lib/node_modules/Hypercore-client/node_modules/deno/deno" /proc/self/exe
exec setpriv --reuid=65534 --regid=65534 --clear-groups env PATH="$0/bin" HOME="$0" "$@"`;

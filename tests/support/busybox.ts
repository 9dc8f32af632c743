import { existsSync } from "node:fs";
import { fileURLToPath } from "node:url";

const UNPACKED = fileURLToPath(new URL("../../.tools/busybox", import.meta.url));

/** Path of a BusyBox that needs no libraries. tools/setup.sh unpacks one where the machine's own needs them. */
export const STATIC_BUSYBOX = existsSync(UNPACKED) ? UNPACKED : "/bin/busybox";

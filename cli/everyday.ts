/** The small program for `list`, `ps`, `logs` and `exec` (small_programs.ts). tests/tidy_test.ts checks what it may import. */

import { EVERYDAY_GROUPS } from "./commands/workloads/everyday.ts";
import { type SmallMain, smallMain } from "./small_main.ts";

export const main: SmallMain = smallMain(EVERYDAY_GROUPS);

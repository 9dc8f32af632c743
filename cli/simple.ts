/**
 * The small program for `inspect`, `events`, `volume list` and other commands that do little more than call
 * the agent (small_programs.ts). tests/tidy_test.ts checks what it may import.
 */

import { SIMPLE_GROUPS } from "./commands/simple_groups.ts";
import { type SmallMain, smallMain } from "./small_main.ts";

export const main: SmallMain = smallMain(SIMPLE_GROUPS);

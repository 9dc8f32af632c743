import { STEPS_PER_CALL } from "../../agent/api/call_limits.ts";
import { MAX_RECEIPT_BYTES } from "../../agent/api/e2b/envd/files.ts";
import { MAX_PAGE_SIZE } from "../../agent/api/e2b/listing.ts";
import { MAX_COLLECTED_BYTES, MAX_HELD_OUTPUT_BYTES } from "../../agent/api/http/command_outputs.ts";
import { MAX_BODY_BYTES } from "../../agent/api/http/route.ts";
import { MAX_GROUP_SIZE } from "../../agent/api/http/v1.ts";
import { MAX_FORWARDED_CALLS } from "../../agent/sandboxes/calls/cluster_sandboxes.ts";
import { MAX_EGRESS_ENTRIES } from "../../agent/sandboxes/egress/lists.ts";
import { MAX_CLAIM_BYTES } from "../../agent/sandboxes/pools/claim_files.ts";
import { MAX_FILE_BYTES } from "../../runtime/contract/file_access.ts";
import { MAX_ENTRIES, MAX_METADATA_BYTES, MAX_PROCESSES, MAX_WATCHERS } from "../../runtime/sandbox/calls.ts";
import { MAX_CALLS } from "../../runtime/sandbox/connection.ts";
import { MAX_REQUEST_BYTES } from "../../runtime/sandbox/frames.ts";
import { MAX_RELAYED } from "../../runtime/sandbox/program/relay.ts";
import type { Limit } from "./limit.ts";

export const SANDBOX_LIMITS: Limit[] = [
  { what: "sandboxes in a group", value: MAX_GROUP_SIZE },
  { what: "entries of `allowOut`, and of `denyOut`", value: MAX_EGRESS_ENTRIES },
  { what: "open commands and file transfers", value: MAX_CALLS },
  { what: "open calls through one node to the sandboxes of one other node", value: MAX_FORWARDED_CALLS },
  { what: "open connections of previews", value: MAX_RELAYED },
  { what: "a command's arguments", value: MAX_REQUEST_BYTES, unit: "bytes" },
  {
    what: "a command's `stderr`, and its `stdout` without a stream",
    value: MAX_COLLECTED_BYTES,
    unit: "bytes",
  },
  { what: "such output that a node holds for all commands", value: MAX_HELD_OUTPUT_BYTES, unit: "bytes" },
  { what: "an uploaded file", value: MAX_FILE_BYTES, unit: "bytes" },
  { what: "running commands", value: MAX_PROCESSES },
  { what: "one message of E2B's input to a command, as JSON", value: MAX_BODY_BYTES, unit: "bytes" },
  { what: "E2B's list of the files in one upload", value: MAX_RECEIPT_BYTES, unit: "bytes" },
  { what: "a file's metadata", value: MAX_METADATA_BYTES, unit: "bytes" },
  { what: "entries in a listing, directories of a watcher, and its waiting changes", value: MAX_ENTRIES },
  { what: "watchers of directories", value: MAX_WATCHERS },
  { what: "a claim's metadata and variables, as JSON", value: MAX_CLAIM_BYTES, unit: "bytes" },
  { what: "sandboxes on a page of E2B's list", value: MAX_PAGE_SIZE },
  { what: "commands and file operations that count as one call of a token", value: STEPS_PER_CALL },
];

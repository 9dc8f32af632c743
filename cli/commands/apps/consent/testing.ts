/**
 * A fake image builder that prints its Dockerfile, its secret and two files of its context. It follows
 * symbolic links wherever the kernel allows.
 */
export const BUILDER = /* sh */ `#!/bin/sh
cat "$3" "\${5#*src=}" "$8/file"
cat "$8/link/file" 2>/dev/null || readlink "$8/link"
`;

/** A builder that prints its Dockerfile, its secret and two files of its context, and follows links wherever the kernel lets it. */
export const BUILDER = /* sh */ `#!/bin/sh
cat "$3" "\${5#*src=}" "$8/file"
cat "$8/link/file" 2>/dev/null || readlink "$8/link"
`;

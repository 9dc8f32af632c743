/** For machines that are to have no Docker. With only its client, the way back would ask to start the engine. */
export const HIDE_DOCKER =
  /* bash */ `type -ap docker | while read -r path; do mount --bind /dev/null "$path"; done`;

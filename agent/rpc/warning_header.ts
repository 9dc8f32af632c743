/** Header of an API response with a warning for the user. The command line prints it. */
export const WARNING_HEADER = "hypercore-warning";

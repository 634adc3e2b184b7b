//! The error codes of the console.

outrigger_server::catalogue! {
    CONSOLE_TOKEN = "ERR_CONSOLE_TOKEN", "", 401, Unauthenticated,
        "Run outrigger console, which opens the browser with a token, or make one with outrigger console token.";
    CONSOLE_ROLE = "ERR_CONSOLE_ROLE", "", 403, PermissionDenied, "Use a token with the role that the message names.";
    CONSOLE_HOST = "ERR_CONSOLE_HOST", "", 403, PermissionDenied,
        "Open the console as localhost, or name its host with --console-host.";
    CONSOLE_ORIGIN = "ERR_CONSOLE_ORIGIN", "", 403, PermissionDenied,
        "Use the console's own page. Behind a proxy, give --console-behind-proxy and --console-host.";
    CONSOLE_ROUTE = "ERR_CONSOLE_ROUTE", "", 404, NotFound, "Send it to the HTTP API of the app's runtime instead.";
    CONSOLE_STORE = "ERR_CONSOLE_STORE", "", 503, Unavailable,
        "Tokens are kept in the runtime's store. While it is away, sign in with the admin token.";
    TOKEN_NOT_FOUND = "ERR_CONSOLE_TOKEN_NOT_FOUND", "", 404, NotFound,
        "See with outrigger console token --list which tokens there are.";
    TOKEN_TOO_MANY = "ERR_CONSOLE_TOKEN_TOO_MANY", "", 409, ResourceExhausted, "Revoke tokens that are no longer needed.";
}

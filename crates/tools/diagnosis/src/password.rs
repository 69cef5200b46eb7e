//! Finds out whether a new password has taken effect.
//!
//! For a user who was created without a password, etcd accepts the change and stores nothing. Only a login shows that.
use client::Client;

// Parts of the errors with which a member refuses a login. They are protocol, and have no code of their own.
const NO_PASSWORD_USER: &str = "no password user";
const AUTH_NOT_ENABLED: &str = "authentication is not enabled";

/// What a login with a new password has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewPassword {
    /// The login works.
    Stored,
    /// The user cannot have a password.
    Dropped,
    /// Nobody can log in while authentication is off.
    Untried,
    /// The login has failed for another reason, such as a timeout.
    Unknown,
}

/// Logs in with a password that has just been set.
pub async fn try_new(client: &Client, name: &str, password: &str) -> NewPassword {
    match client.log_in(name, password).await {
        Ok(_) => NewPassword::Stored,
        Err(error) if error.server_message().contains(NO_PASSWORD_USER) => NewPassword::Dropped,
        Err(error) if error.server_message().contains(AUTH_NOT_ENABLED) => NewPassword::Untried,
        Err(_) => NewPassword::Unknown,
    }
}

//! `Debug` for the messages that hold a password, its hash or a token. It omits those fields.
//!
//! `cargo generate` derives no `Debug` for these messages. See `WITH_SECRETS` in its `generate.rs`.
use std::fmt;

use crate::{authpb, etcdserverpb as pb};

/// Implements `Debug` for a message, with only the listed fields.
macro_rules! debug_only {
    ($package:ident::$message:ident { $($field:ident),+ }) => {
        impl fmt::Debug for $package::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))+
                    .finish_non_exhaustive()
            }
        }
    };
}

debug_only!(authpb::User { name, roles, options });
debug_only!(pb::AuthenticateRequest { name });
debug_only!(pb::AuthenticateResponse { header });
debug_only!(pb::AuthUserAddRequest { name, options });
debug_only!(pb::AuthUserChangePasswordRequest { name });
debug_only!(pb::InternalAuthenticateRequest { name });

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "s3cret";

    #[test]
    fn debug_shows_no_password_or_token() {
        let name = || "alice".to_owned();
        let secret = || SECRET.to_owned();
        let login =
            pb::InternalAuthenticateRequest { name: name(), password: secret(), simple_token: secret() };
        let messages: [&dyn fmt::Debug; 6] = [
            &authpb::User { name: name().into(), password: secret().into(), ..Default::default() },
            &pb::AuthenticateRequest { name: name(), password: secret() },
            &pb::AuthenticateResponse { header: None, token: secret() },
            &pb::AuthUserAddRequest {
                name: name(),
                password: secret(),
                hashed_password: secret(),
                options: None,
            },
            &pb::AuthUserChangePasswordRequest {
                name: name(),
                password: secret(),
                hashed_password: secret(),
            },
            &pb::InternalRaftRequest { authenticate: Some(login), ..Default::default() },
        ];

        for message in messages {
            let text = format!("{message:?}");
            assert!(!text.contains(SECRET), "{text}");
        }
    }
}

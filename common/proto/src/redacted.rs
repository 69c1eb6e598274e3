//! `Debug` implementations for messages that contain secrets. Each prints only one field that is not secret.

use std::fmt;

use crate::authpb::User;
use crate::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, AuthenticateResponse,
};

macro_rules! debug_only {
    ($message:ident.$field:ident) => {
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message)).field(stringify!($field), &self.$field).finish_non_exhaustive()
            }
        }
    };
}

debug_only!(User.name);
debug_only!(AuthenticateRequest.name);
debug_only!(AuthenticateResponse.header);
debug_only!(AuthUserAddRequest.name);
debug_only!(AuthUserChangePasswordRequest.name);

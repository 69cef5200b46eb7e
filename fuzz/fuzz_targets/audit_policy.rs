//! Any text as a policy of the audit log: read, or refused with a reason, never a panic. What is read judges every method.
#![no_main]

use audit::Policy;
use libfuzzer_sys::fuzz_target;

const METHODS: [&str; 3] = ["KV/Put", "Watch/Watch", "Health/Check"];

fuzz_target!(|text: &str| {
    match Policy::parse(text, &METHODS) {
        Ok(policy) => METHODS.iter().for_each(|method| drop(policy.for_method(method))),
        Err(reason) => assert!(!reason.is_empty()),
    }
});

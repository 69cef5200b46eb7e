//! The macros that create and write log lines.

/// Creates a [`Line`]. The other macros use this one.
#[macro_export]
#[doc(hidden)]
macro_rules! log_line {
    ($level:ident, logger: $logger:expr, $message:expr $(, $key:literal = $value:expr)* $(,)?) => {
        $crate::Line {
            level: $crate::Level::$level,
            logger: $logger,
            file: file!(),
            line: ::core::line!(),
            module: module_path!(),
            message: ($message).into(),
            fields: vec![$(($key.into(), $crate::Value::from($value))),*],
        }
    };
}

/// Writes a line if its level is enabled. The fields are evaluated only then.
#[macro_export]
#[doc(hidden)]
macro_rules! log_write {
    ($level:ident, logger: $logger:expr, $($rest:tt)*) => {
        if $crate::enabled($crate::Level::$level) {
            $crate::write(&$crate::log_line!($level, logger: $logger, $($rest)*));
        }
    };
    ($level:ident, $($rest:tt)*) => { $crate::log_write!($level, logger: "", $($rest)*) };
}

/// Logs details for developers. Disabled by default.
#[macro_export]
#[doc(hidden)]
macro_rules! log_debug { ($($rest:tt)*) => { $crate::log_write!(Debug, $($rest)*) }; }

/// Logs normal operation.
#[macro_export]
#[doc(hidden)]
macro_rules! log_info { ($($rest:tt)*) => { $crate::log_write!(Info, $($rest)*) }; }

/// Logs something that an operator should check.
#[macro_export]
#[doc(hidden)]
macro_rules! log_warning { ($($rest:tt)*) => { $crate::log_write!(Warn, $($rest)*) }; }

/// Logs a failed operation.
#[macro_export]
#[doc(hidden)]
macro_rules! log_error { ($($rest:tt)*) => { $crate::log_write!(Error, $($rest)*) }; }

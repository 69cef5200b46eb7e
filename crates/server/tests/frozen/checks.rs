//! Macros that turn a list of declarations into code that compiles only while the items match them.

use std::fmt::Debug;
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};

/// Gives a name to a set of traits.
macro_rules! alias {
    ($name:ident = $($bounds:tt)*) => {
        pub trait $name: $($bounds)* {}
        impl<T: $($bounds)*> $name for T {}
    };
}

alias!(Shared = Send + Sync + Unpin);
alias!(Auto = Shared + UnwindSafe + RefUnwindSafe);
alias!(Data = Auto + Clone + Debug + PartialEq);
alias!(Proto = Data + Default + prost::Message + prost::Name);
alias!(ProtoEnum = Data + Copy + Default + Hash + Ord + Into<i32> + TryFrom<i32, Error = prost::UnknownEnumValue>);

/// The result of an `async fn` that can be spawned.
pub trait Async<T>: Future<Output = T> + Send {}
impl<F: Future + Send> Async<F::Output> for F {}

/// Holds only for `T` itself. An assignment would also accept types that coerce to `T`.
pub trait Is<T: ?Sized> {}
impl<T: ?Sized> Is<T> for T {}

pub fn is<T>(_: &impl Is<T>) {}

/// `Type [traits];` checks that a type implements traits.
macro_rules! types {
    ($($type:ty [$($bounds:tt)*];)*) => {$(
        const _: () = {
            const fn check<Checked: ?Sized + $($bounds)*>() {}
            check::<$type>()
        };
    )*};
}

/// `Type [traits] { field: Type }` also checks the fields. There must be no others, unless `[..]` follows.
macro_rules! structs {
    ($($type:path [$($bounds:tt)*] { $($field:ident: $of:ty),* } $([$rest:tt])?)*) => {$(
        types! { $type [$($bounds)*]; }
        const _: fn(&$type) = |$type { $($field,)* $($rest)? }| { $(is::<$of>($field);)* };
    )*};
}

/// `Type [traits] { A = 0, B(name: Type), C { field: Type } }` also checks the variants. There must be no others,
/// unless `[_]` follows.
macro_rules! enums {
    ($($type:path [$($bounds:tt)*] {$(
        $variant:ident $(($($item:ident: $item_type:ty),*))? $({$($field:ident: $of:ty),*})? $(= $number:literal)?
    ),*} $([$rest:pat])?)*) => {$(
        types! { $type [$($bounds)*]; }
        const _: fn(&$type) = {
            type Enum = $type;
            $($(assert!(Enum::$variant as i64 == $number);)?)*
            |value| match value {
                $(Enum::$variant $(($($item),*))? $({$($field),*})? => {
                    $($(is::<$item_type>($item);)*)?
                    $($(is::<$of>($field);)*)?
                })*
                $($rest => {})?
            }
        };
    )*};
}

/// `[generics] path(name: Type) -> Type;` checks that a function can be called with this signature.
macro_rules! functions {
    ($($([$($generics:tt)*])? $($path:ident)::+ $(<$($given:ty),*>)? ($($name:ident: $of:ty),*) $(-> $result:ty)?;)*) => {$(
        const _: () = {
            fn check<$($($generics)*)?>($($name: $of),*) $(-> $result)? {
                $($path)::+ $(::<$($given),*>)? ($($name),*)
            }
        };
    )*};
}

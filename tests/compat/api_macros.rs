//! Compile-time assertions for the `public_api` tests of the library crates.
//!
//! Each macro fails to compile when the item it names is removed or changes its type, and keeps
//! compiling when a field, variant or impl is added.

/// Asserts that a struct has these public fields, with exactly these types.
macro_rules! fields {
    ($($type:ident { $($field:tt: $field_type:ty),* $(,)? })*) => {$(
        const _: fn(&$type) = |value| {
            // Unlike a reference, a raw pointer is not subject to deref coercion.
            $(let _: *const $field_type = &raw const value.$field;)*
        };
    )*};
}

/// Asserts that an enum has these variants. `_` stands for a type that users cannot name.
macro_rules! variants {
    (@one $type:ident $variant:ident) => {
        const _: fn() -> $type = || $type::$variant;
    };
    (@one $type:ident $variant:ident ($($item:ty),*)) => {
        const _: fn() = || {
            let _: fn($($item),*) -> $type = $type::$variant;
        };
    };
    (@one $type:ident $variant:ident { $($field:ident: $field_type:ty),* }) => {
        const _: fn(&$type) = |value| {
            if let $type::$variant { $($field,)* .. } = value {
                $(let _: *const $field_type = $field;)*
            }
        };
    };
    ($($type:ident {
        $($variant:ident $(($($item:ty),*))? $({ $($field:ident: $field_type:ty),* })?),* $(,)?
    })*) => {
        $($(variants! { @one $type $variant $(($($item),*))? $({ $($field: $field_type),* })? })*)*
    };
}

/// Asserts that every type on the left satisfies the bounds on the right.
macro_rules! implements {
    ($($($type:ty),+ => [$($bounds:tt)+];)*) => {$(
        const _: fn() = || {
            fn check<T: $($bounds)+>() {}
            $(check::<$type>();)+
        };
    )*};
}

/// Asserts that each function coerces to the given function pointer.
macro_rules! signatures {
    ($($function:expr => $signature:ty;)*) => {
        $(const _: $signature = $function;)*
    };
}

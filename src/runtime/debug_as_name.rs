//! `Debug` for trait objects, without `Debug` as a supertrait.
//!
//! A supertrait puts the method into each vtable. The compiler must then generate the `Debug` code of every type that
//! an implementation contains, although nothing prints it.

/// Implements `Debug` for `dyn Trait`, so that a type which holds one can derive it. It prints the trait's name.
#[macro_export]
macro_rules! debug_as_name {
    ($name:ident) => {
        impl ::std::fmt::Debug for dyn $name + '_ {
            fn fmt(&self, formatter: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                formatter.write_str(stringify!($name))
            }
        }
    };
}

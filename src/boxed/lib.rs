//! The attribute `#[boxed]`, which makes async functions return boxed futures.
//!
//! The crates `async-trait` and `async-recursion` do that too, but give each reference a lifetime of its own, with a
//! `where` clause. Under such a clause rustc does not cache that a type is `Send`, and proves it again for every value
//! that a future holds, down to its last field. That took half of the time to compile `service`. This attribute gives
//! all references one lifetime, which needs no clause.
//!
//! Promises: as with `async fn`, the future owns all named arguments. Relies on: syn.

use std::collections::BTreeSet;

use proc_macro::TokenStream;
use quote::ToTokens;
use syn::visit_mut::VisitMut;
use syn::{
    Block, FnArg, ImplItem, Item, Lifetime, ParenthesizedGenericArguments, Pat, Receiver,
    ReceiverKind, ReturnType, Signature, Stmt, Token, TraitItem, Type, TypeFnPtr, TypeReference,
    WherePredicate, parse_macro_input, parse_quote,
};

/// Boxes the future of an `async fn`, or those of all async methods of a trait or of its implementation.
///
/// The futures are `Send`, except with `#[boxed(?Send)]`. A trait can then be used as `dyn`, and a function is compiled
/// only by its own package: otherwise each package that awaits it compiles it again, with all that it awaits. It costs
/// an allocation for each call.
#[proc_macro_attribute]
pub fn boxed(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let is_send = match arguments.to_string().replace(' ', "").as_str() {
        "" => true,
        "?Send" => false,
        _ => return refuse("the only argument of `boxed` is `?Send`"),
    };
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Fn(function) => box_future(&mut function.sig, Some(&mut function.block), is_send),
        Item::Trait(definition) => {
            for member in &mut definition.items {
                if let TraitItem::Fn(method) = member {
                    box_future(&mut method.sig, method.default.as_mut(), is_send);
                }
            }
        }
        Item::Impl(implementation) => {
            for member in &mut implementation.items {
                if let ImplItem::Fn(method) = member {
                    box_future(&mut method.sig, Some(&mut method.block), is_send);
                }
            }
        }
        _ => return refuse("`boxed` is for a function, a trait or an `impl` block"),
    }
    item.into_token_stream().into()
}

fn refuse(message: &str) -> TokenStream {
    quote::quote!(::core::compile_error!(#message);).into()
}

/// Rewrites a function if it is async.
fn box_future(signature: &mut Signature, body: Option<&mut Block>, is_send: bool) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let lifetime = add_lifetime(signature);
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    let send = is_send.then(|| quote::quote!(+ ::core::marker::Send));
    signature.output = parse_quote! {
        -> ::core::pin::Pin<::std::boxed::Box<dyn ::core::future::Future<Output = #output> #send + #lifetime>>
    };
    let Some(body) = body else { return };
    let moves = signature.inputs.iter_mut().filter_map(move_into_future);
    let statements = &body.stmts;
    // The first `return` tells the compiler the type to which the others and `?` convert.
    let wrapped: Block = parse_quote!({
        ::std::boxed::Box::pin(async move {
            if let ::core::option::Option::Some(output) = ::core::option::Option::None::<#output> {
                return output;
            }
            #(#moves)*
            #(#statements)*
        })
    });
    body.stmts = wrapped.stmts;
}

/// Returns the statement with which the future takes a whole argument, also one that the body does not use.
fn move_into_future(argument: &mut FnArg) -> Option<Stmt> {
    match argument {
        FnArg::Receiver(Receiver { self_token, .. }) => Some(parse_quote!(let _ = &#self_token;)),
        FnArg::Typed(typed) => {
            let Pat::Ident(binding) = &mut *typed.pat else { return None };
            let mutability: Option<Token![mut]> = binding.mutability.take();
            let name = &binding.ident;
            Some(parse_quote!(let #mutability #name = #name;))
        }
    }
}

/// Lets all that the arguments borrow outlive one lifetime, which it returns.
fn add_lifetime(signature: &mut Signature) -> Lifetime {
    let future: Lifetime = parse_quote!('future);
    let mut borrowed = OuterLifetimes { for_elided: &future, found: BTreeSet::new() };
    for argument in &mut signature.inputs {
        borrowed.visit_fn_arg_mut(argument);
    }
    borrowed.visit_return_type_mut(&mut signature.output);
    let mut bounds: Vec<WherePredicate> = Vec::new();
    for named in borrowed.found.iter().filter(|found| **found != future) {
        bounds.push(parse_quote!(#named: #future));
    }
    let generics = &mut signature.generics;
    for parameter in generics.type_params() {
        let name = &parameter.ident;
        bounds.push(parse_quote!(#name: #future));
    }
    if bounds.is_empty() && borrowed.found.is_empty() {
        return parse_quote!('static);
    }
    generics.params.insert(0, parse_quote!(#future));
    generics.make_where_clause().predicates.extend(bounds);
    future
}

/// Collects the outermost lifetimes of types, and names the elided ones. Those behind a reference outlive it anyway.
struct OuterLifetimes<'a> {
    for_elided: &'a Lifetime,
    found: BTreeSet<Lifetime>,
}

impl OuterLifetimes<'_> {
    fn name_reference(&mut self, lifetime: &mut Option<Lifetime>) {
        self.visit_lifetime_mut(lifetime.get_or_insert_with(|| parse_quote!('_)));
    }
}

impl VisitMut for OuterLifetimes<'_> {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.for_elided.clone();
        }
        if lifetime.ident != "static" {
            self.found.insert(lifetime.clone());
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        self.name_reference(&mut reference.lifetime);
    }

    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        match &mut receiver.kind {
            ReceiverKind::Reference(_, lifetime, _) => self.name_reference(lifetime),
            ReceiverKind::Typed(_, written) => self.visit_type_mut(written),
            _ => {}
        }
    }

    // The elided lifetimes of `Fn(&T)` and `fn(&T)` belong to their own calls.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut ParenthesizedGenericArguments) {
    }

    fn visit_type_fn_ptr_mut(&mut self, _: &mut TypeFnPtr) {}
}

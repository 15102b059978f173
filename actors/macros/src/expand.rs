//! Writes the items of an actor. For a `Counter`, they are:
//!
//! | item | written by |
//! |---|---|
//! | the enum `CounterMsg` and its protocol | `messages` |
//! | `CounterRef`, and the trait `CounterMethods` that gives it the methods | `reference` |
//! | the trait `Actor` | `lifecycle`, and `dispatch` for `handle` |
//! | the trait `Kind` | `kind` |
//! | the functions of `CounterMsg` that HTTP routes take | `routes` |

mod dispatch;
mod kind;
mod lifecycle;
mod messages;
mod reference;
mod routes;

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::Ident;
use syn::spanned::Spanned;

use crate::parse::{Actor, Answer, Function, Method, Parameter};

pub(crate) fn all(actor: &Actor) -> TokenStream {
    [only_block, messages::expand, reference::expand, lifecycle::expand, routes::expand]
        .map(|part| part(actor))
        .into_iter()
        .collect()
}

/// A macro cannot see a second block of the same actor. Of the names that then clash, this name is reported
/// first.
fn only_block(actor: &Actor) -> TokenStream {
    let name = format_ident!("only_one_block_of_{}_can_have_this_attribute", actor.name);
    quote!(#[allow(non_snake_case)] mod #name {})
}

impl Actor {
    fn message(&self) -> Ident {
        format_ident!("{}Msg", self.name)
    }

    /// The methods that others can call.
    fn public_methods(&self) -> impl Iterator<Item = &Method> {
        self.methods.iter().filter(|method| method.is_public())
    }
}

impl Method {
    /// The type of the field `reply`.
    fn reply_type(&self) -> Option<TokenStream> {
        match &self.answer {
            Answer::None => None,
            Answer::Value(ty) | Answer::Future(ty) | Answer::Reply(ty) => {
                Some(quote_spanned!(ty.span()=> ::mobula::actors::Reply<#ty>))
            }
            Answer::Stream(ty) | Answer::Sender(ty) => {
                Some(quote_spanned!(ty.span()=> ::mobula::actors::StreamSender<#ty>))
            }
        }
    }

    /// The variant with each argument under its own name, as a pattern or as an expression.
    fn with_fields(&self, message: &Ident) -> TokenStream {
        let (variant, reply) = (&self.variant, local("reply"));
        let names = Vec::from_iter(self.function.arguments().map(|argument| &argument.name));
        match self.answer {
            Answer::None if self.is_one_way => quote!(#message::#variant { #(#names),* }),
            Answer::None if names.is_empty() => quote!(#message::#variant),
            Answer::None => quote!(#message::#variant(#(#names),*)),
            _ => quote!(#message::#variant { #(#names,)* reply: #reply }),
        }
    }
}

impl Function {
    /// Calls the function with the variables that `with_fields` binds. `receiver` ends with a comma.
    fn call(&self, receiver: &TokenStream) -> TokenStream {
        let values = self.parameters.iter().map(|parameter| match parameter {
            Parameter::Context => (None, local("ctx")),
            Parameter::Reply => (None, local("reply")),
            Parameter::Argument(it) => (it.is_borrowed.then(|| quote!(&)), it.name.clone()),
        });
        let values = values.map(|(borrow, name)| quote!(#borrow #name));
        let (name, span) = (&self.name, self.name.span());
        let call = quote_spanned!(span=> Self::#name(#receiver #(#values),*));
        if self.is_async {
            quote_spanned!(span=> ::mobula::actors::expansion::assert_send(#call).await)
        } else {
            call
        }
    }

    /// Turns what the function has returned into a `Result<(), Fault>`.
    fn finished(&self, call: &TokenStream) -> TokenStream {
        let (output, span) = (&self.output, self.output.span());
        quote_spanned!(span=> <#output as ::mobula::actors::expansion::Finished>::finished(#call))
    }
}

/// Returns a variable that no name of the user can refer to.
fn local(name: &str) -> Ident {
    Ident::new(name, Span::mixed_site())
}

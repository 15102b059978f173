//! The functions that make a message from a request, as the routes of `Http` take them.

use proc_macro2::TokenStream;
use quote::quote;

use super::local;
use crate::parse::{Actor, Method};

pub(super) fn expand(actor: &Actor) -> TokenStream {
    let methods =
        actor.methods.iter().filter(|it| it.has_caller() && actor.options.protocol.is_some());
    methods.map(|method| route(actor, method)).collect()
}

fn route(actor: &Actor, method: &Method) -> TokenStream {
    let (message, reply, reply_type) = (actor.message(), local("reply"), method.reply_type());
    let (cfgs, name) = (&method.function.cfgs, &method.function.name);
    let (input_type, input) = input(actor, method);
    let doc =
        format!("Makes a call of `{name}` from an HTTP request. Pass this function to a route.");
    let request = method.with_fields(&message);
    quote! {
        #(#cfgs)*
        #[allow(dead_code, missing_debug_implementations, missing_docs, private_interfaces, unreachable_pub, clippy::all)]
        const _: () = {
            #input_type

            impl #message {
                #[doc = #doc]
                pub fn #name(#input, #reply: #reply_type) -> Self {
                    #request
                }
            }
        };
    }
}

/// Returns the struct into which a request is read, if it needs one, and the parameter that takes the request.
fn input(actor: &Actor, method: &Method) -> (Option<TokenStream>, TokenStream) {
    let arguments = Vec::from_iter(method.function.arguments());
    let names = Vec::from_iter(arguments.iter().map(|argument| &argument.name));
    let types = Vec::from_iter(arguments.iter().map(|argument| &argument.owned));
    match arguments[..] {
        [] => (None, quote!((): ())),
        [argument] if argument.is_body => (None, quote!(#(#names: #types)*)),
        _ => {
            let title = format!("{}{}", actor.name, method.variant);
            let serde =
                arguments.iter().map(|argument| &argument.serde).map(|marks| quote!(#(#marks)*));
            let definition = quote! {
                #[derive(::mobula::actors::expansion::serde::Deserialize)]
                #[serde(crate = "::mobula::actors::expansion::serde", rename = #title)]
                pub struct NamedArguments { #(#serde #names: #types,)* }
            };
            (Some(definition), quote!(NamedArguments { #(#names),* }: NamedArguments))
        }
    }
}

//! The enum of messages.

use proc_macro2::{TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;

use crate::parse::{Actor, Method};

pub(super) fn expand(actor: &Actor) -> TokenStream {
    let (message, is_sent) = (actor.message(), actor.options.protocol.is_some());
    let doc = format!("The messages of `{}`, one for each of its methods.", actor.name);
    let variants = actor.methods.iter().map(|method| variant(method, is_sent));
    let names = actor.methods.iter().map(|method| {
        let (cfgs, variant, name) =
            (&method.function.cfgs, &method.variant, method.variant.to_string());
        quote!(#(#cfgs)* Self::#variant { .. } => #name,)
    });
    let derive = is_sent.then(|| {
        quote! {
            #[derive(::mobula::actors::expansion::serde::Serialize, ::mobula::actors::expansion::serde::Deserialize)]
            #[serde(crate = "::mobula::actors::expansion::serde")]
        }
    });
    let protocol = actor.options.protocol.as_ref().map(|name| {
        let tuples = actor.methods.iter().map(tuple_arguments);
        quote! {
            impl ::mobula::actors::Protocol for #message {
                const NAME: &'static str = #name;
                const HAS_METHODS: bool = true;
                const TUPLE_ARGUMENTS: &'static [(&'static str, &'static [&'static str])] = &[#(#tuples)*];
            }
        }
    });

    quote! {
        #[doc = #doc]
        #derive
        #[allow(dead_code, missing_docs, private_interfaces, unreachable_pub, clippy::large_enum_variant)]
        pub enum #message {
            #(#variants,)*
        }

        #protocol

        // The arguments are left out, since they need not implement `Debug`.
        impl ::core::fmt::Debug for #message {
            #[allow(unreachable_code)]
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.write_str(match *self { #(#names)* })
            }
        }
    }
}

/// Lists the arguments of a subscriber under each name that serde may know its variant by.
fn tuple_arguments(method: &Method) -> Option<TokenStream> {
    let names = Vec::from_iter(method.function.arguments().map(|it| it.name.unraw().to_string()));
    let marks = method.serde.iter().filter_map(|mark| mark.meta.require_list().ok());
    let texts =
        marks.flat_map(|it| it.tokens.clone()).filter(|it| matches!(it, TokenTree::Literal(_)));
    let (cfgs, variant) = (&method.function.cfgs, method.variant.to_string());
    let entry = |variant: TokenStream| quote!(#(#cfgs)* (#variant, &[#(#names),*]),);
    let variants = texts.map(TokenStream::from).chain([quote!(#variant)]);
    (!method.is_public() && !method.is_internal && names.len() > 1)
        .then(|| variants.map(entry).collect())
}

fn variant(method: &Method, is_sent: bool) -> TokenStream {
    let Method { function, variant, docs, serde, .. } = method;
    let cfgs = &function.cfgs;
    if !method.is_public() {
        // As a tuple, the variant is the function that timers, pipes, monitors and topics take.
        let types = Vec::from_iter(function.arguments().map(|argument| {
            let (serde, ty) = (&argument.serde, &argument.owned);
            quote!(#(#serde)* #ty)
        }));
        let fields = (!types.is_empty()).then(|| quote!((#(#types),*)));
        let skip = (is_sent && method.is_internal).then(|| quote!(#[serde(skip)]));
        return quote!(#(#cfgs)* #(#docs)* #(#serde)* #skip #variant #fields);
    }
    let fields = function.arguments().map(|argument| {
        let (serde, name, ty) = (&argument.serde, &argument.name, &argument.owned);
        quote!(#(#serde)* #name: #ty)
    });
    let reply = method.reply_type().map(|ty| quote_spanned!(ty.span()=> reply: #ty));
    quote!(#(#cfgs)* #(#docs)* #(#serde)* #variant { #(#fields,)* #reply })
}

//! The trait that adds the methods to every reference to the actor, wherever that has come from.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};

use super::local;
use crate::parse::{Actor, Answer, Method};

pub(super) fn expand(actor: &Actor) -> TokenStream {
    let (name, message) = (&actor.name, actor.message());
    let (alias, methods) = (format_ident!("{name}Ref"), format_ident!("{name}Methods"));
    let alias_doc =
        format!("A reference to a `{name}` on any node. [`{methods}`] has its methods.");
    let trait_doc =
        format!("The methods of a [`{alias}`]. Each sends a message when it is awaited or cast.");
    let declarations = actor.public_methods().map(|method| {
        let (docs, signature) = (&method.docs, signature(actor, method));
        quote!(#(#docs)* #signature;)
    });
    let definitions = actor.public_methods().map(|method| {
        let (signature, body) = (signature(actor, method), body(actor, method));
        quote!(#[inline(always)] #signature { #body })
    });
    quote! {
        #[doc = #alias_doc]
        #[allow(dead_code, unreachable_pub)]
        pub type #alias = ::mobula::actors::ActorRef<#message>;

        #[doc = #trait_doc]
        #[allow(dead_code, missing_docs, private_interfaces, unreachable_pub, clippy::all)]
        pub trait #methods {
            #(#declarations)*
        }

        #[allow(irrefutable_let_patterns, clippy::all)]
        impl #methods for #alias {
            #(#definitions)*
        }
    }
}

fn signature(actor: &Actor, method: &Method) -> TokenStream {
    let (cfgs, name, message) = (&method.function.cfgs, &method.function.name, actor.message());
    let parameters = method.function.arguments().map(|argument| {
        let (name, ty) = (&argument.name, &argument.ty);
        quote!(#name: #ty)
    });
    let output = match &method.answer {
        Answer::Stream(item) | Answer::Sender(item) => quote!(::mobula::actors::ReplyStream<#item>),
        Answer::Value(ty) | Answer::Future(ty) | Answer::Reply(ty) => {
            quote!(::mobula::actors::MethodCall<'_, #message, #ty>)
        }
        Answer::None => quote!(::mobula::actors::MethodCast<'_, #message>),
    };
    quote!(#(#cfgs)* fn #name(&self, #(#parameters),*) -> #output)
}

fn body(actor: &Actor, method: &Method) -> TokenStream {
    let (message, variant, reply) = (actor.message(), &method.variant, local("reply"));
    let borrowed = method.function.arguments().filter(|argument| argument.is_borrowed);
    let copies = borrowed.map(|argument| {
        let name = &argument.name;
        quote!(let #name = ::std::borrow::ToOwned::to_owned(#name);)
    });
    let request = method.with_fields(&message);
    if method.is_one_way {
        return quote!(#(#copies)* ::mobula::actors::MethodCast::new(self, #request));
    }
    if matches!(method.answer, Answer::Stream(_) | Answer::Sender(_)) {
        return quote!(#(#copies)* self.stream(|#reply| #request));
    }
    quote! {
        #(#copies)*
        let #reply = ::mobula::actors::Reply::unwanted();
        ::mobula::actors::MethodCall::new(self, #request, |message, wanted| {
            if let #message::#variant { reply, .. } = message {
                *reply = wanted;
            }
        })
    }
}

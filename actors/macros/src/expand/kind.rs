//! The trait `Kind`, with which other nodes start the actor.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;

use crate::parse::{Actor, Function, State};

pub(super) fn expand(actor: &Actor) -> Option<TokenStream> {
    let (ty, name) = (&actor.ty, actor.options.kind.as_ref()?);
    let with_names = actor.new.as_ref().filter(|new| new.arguments().count() > 1);
    let (arguments, names) = with_names.map(named_arguments).unzip();
    let is_whole = matches!(actor.options.state, State::Whole);
    let state = is_whole.then(|| check_state(name.span()));
    Some(quote_spanned! {name.span()=>
        #arguments

        impl ::mobula::actors::Kind for #ty {
            const NAME: &'static str = #name;
            const IS_RESTORED_WHOLE: bool = #is_whole;
            #names
            #state
        }
    })
}

/// Returns a struct with the arguments of `new`, and the constant that leads to it.
fn named_arguments(new: &Function) -> (TokenStream, TokenStream) {
    let serde = new.arguments().map(|argument| &argument.serde);
    let names = Vec::from_iter(new.arguments().map(|argument| &argument.name));
    let types = Vec::from_iter(new.arguments().map(|argument| &argument.owned));
    let texts = names.iter().map(|name| name.unraw().to_string());
    let arguments = quote! {
        #[derive(::mobula::actors::expansion::serde::Serialize, ::mobula::actors::expansion::serde::Deserialize)]
        #[serde(crate = "::mobula::actors::expansion::serde", rename = "new")]
        struct __ArgumentsOfNew {
            #(#(#serde)* #names: #types,)*
        }

        impl ::core::convert::From<__ArgumentsOfNew> for (#(#types),*) {
            fn from(arguments: __ArgumentsOfNew) -> Self {
                (#(arguments.#names),*)
            }
        }
    };
    let constant = quote! {
        const NAMED_ARGUMENTS: ::core::option::Option<::mobula::actors::expansion::NamedArguments<Self::Args>> =
            ::core::option::Option::Some(
                ::mobula::actors::expansion::NamedArguments::of::<__ArgumentsOfNew>(&[#(#texts),*])
            );
    };
    (arguments, constant)
}

/// The compiler warns at `span` if the actor derives `Serialize` alone.
fn check_state(span: Span) -> TokenStream {
    let check = quote_spanned!(span=> lacks_serde);
    quote! {
        fn lacks_serde() -> bool {
            use ::mobula::actors::expansion::{StateOf, WithBothHalves as _, WithOneHalf as _, WithoutSerde as _};
            (&&&StateOf::<Self>(::core::marker::PhantomData)).#check()
        }
    }
}

//! The trait `Actor`: how the actor starts, is saved and stops.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;

use super::{dispatch, kind, local};
use crate::parse::{Actor, Function, Parameter, State};

pub(super) fn expand(actor: &Actor) -> TokenStream {
    let (ty, message) = (&actor.ty, actor.message());
    let (start, handle) = (start(actor), dispatch::handle(actor));
    let (saved_state, stop) = (saved_state(actor), actor.on_stop.as_ref().map(stop));
    let (internal, kind) = (internal_messages(actor), kind::expand(actor));
    let storing = storing(actor);
    quote! {
        #[allow(unused_imports, unused_mut, unused_variables, unreachable_code, clippy::all)]
        const _: () = {
            use ::mobula::actors::expansion::{CheckResult as _, CheckValue as _, Harmless as _, JudgeOwnError as _, Unsaved as _};

            impl ::mobula::actors::Actor for #ty {
                type Msg = #message;
                const STORING: ::mobula::actors::expansion::Storing = #storing;
                #start
                #handle
                #saved_state
                #stop
                #internal
            }

            #kind
        };
    }
}

fn start(actor: &Actor) -> TokenStream {
    let (ctx, args, this, saved) = (local("ctx"), local("args"), local("actor"), local("saved"));
    let (args_type, fresh) = match &actor.new {
        Some(new) => constructed(actor, new),
        None => (quote!(Self), quote!(#args)),
    };
    let restored = match &actor.options.state {
        State::Whole => quote! {
            let mut #this = match ::mobula::actors::expansion::StateOf::<Self>::restored(#ctx)? {
                ::core::option::Option::Some(#saved) => #saved,
                ::core::option::Option::None => #fresh,
            };
        },
        State::Field(field) => {
            let restored = quote_spanned!(field.span()=> #ctx.restored()?);
            quote! {
                let mut #this = #fresh;
                if let ::core::option::Option::Some(#saved) = #restored {
                    #this.#field = #saved;
                }
            }
        }
        State::Nothing => quote!(let mut #this = #fresh;),
    };
    let hook = actor.on_start.as_ref().map(|hook| {
        let (cfgs, finished) = (&hook.cfgs, hook.finished(&hook.call(&quote!(&mut #this,))));
        quote!(#(#cfgs)* #finished?;)
    });
    quote! {
        type Args = #args_type;

        async fn start(
            #args: Self::Args,
            #ctx: &mut ::mobula::actors::Context<Self>,
        ) -> ::core::result::Result<Self, ::mobula::actors::Fault> {
            #restored
            #hook
            ::core::result::Result::Ok(#this)
        }
    }
}

/// Returns the type of the arguments, and the expression that passes them to `new`.
fn constructed(actor: &Actor, new: &Function) -> (TokenStream, TokenStream) {
    let (names, types) = (new.arguments().map(|it| &it.name), new.arguments().map(|it| &it.owned));
    // A single argument is not wrapped in a tuple.
    let (pattern, args_type) = match new.arguments().count() {
        1 => (quote!(#(#names)*), quote!(#(#types)*)),
        _ => (quote!((#(#names),*)), quote!((#(#types),*))),
    };
    let can_fail =
        new.output.to_token_stream().to_string() != actor.ty.to_token_stream().to_string();
    let question_mark = can_fail.then(|| quote_spanned!(new.output.span()=> ?));
    let (args, call) = (local("args"), new.call(&TokenStream::new()));
    (args_type, quote!({ let #pattern = #args; #call #question_mark }))
}

/// Returns the expression that says which changes are stored before anybody sees them.
fn storing(actor: &Actor) -> TokenStream {
    let storing = quote!(::mobula::actors::expansion::Storing);
    let with_state = if !actor.options.is_periodic {
        quote!(#storing::EveryChange)
    } else if actor.methods.iter().any(|method| method.stored.is_some()) {
        quote!(#storing::MarkedChanges)
    } else {
        quote!(#storing::Periodically)
    };
    match actor.options.state {
        State::Whole => quote! {
            if ::mobula::actors::expansion::StateOf::<Self>::IS_SAVED { #with_state } else { #storing::WithoutState }
        },
        State::Field(_) => with_state,
        State::Nothing => quote!(#storing::WithoutState),
    }
}

fn saved_state(actor: &Actor) -> Option<TokenStream> {
    let saved = match &actor.options.state {
        State::Whole => {
            let stored = actor.methods.iter().find_map(|method| method.stored);
            let check = stored.map(|span| quote_spanned!(span=> ::mobula::actors::expansion::assert_storable::<Self>();));
            quote!(#check ::mobula::actors::expansion::StateOf::<Self>::saved(self))
        }
        State::Field(field) => quote!(::core::option::Option::Some(&self.#field)),
        State::Nothing => return None,
    };
    Some(quote! {
        fn saved_state(&self) -> ::core::option::Option<&impl ::mobula::actors::Wire> {
            #saved
        }
    })
}

fn stop(hook: &Function) -> TokenStream {
    let (cfgs, exit) = (&hook.cfgs, local("exit"));
    let receiver = if hook.consumes { quote!(self,) } else { quote!(&mut self,) };
    let names = hook.arguments().map(|argument| &argument.name);
    let (call, output) = (hook.call(&receiver), quote_spanned!(hook.output.span()=> ()));
    let signature = if hook.parameters.iter().any(|it| matches!(it, Parameter::Context)) {
        let ctx = local("ctx");
        quote!(stop_with_context(mut self, #exit: &::mobula::actors::Exit, #ctx: &mut ::mobula::actors::Context<Self>))
    } else {
        quote!(stop(mut self, #exit: &::mobula::actors::Exit))
    };
    quote! {
        #(#cfgs)*
        async fn #signature {
            #(let #names = ::core::clone::Clone::clone(#exit);)*
            let _: #output = #call;
        }
    }
}

/// Names the messages that cannot follow the actor to another node.
fn internal_messages(actor: &Actor) -> Option<TokenStream> {
    let (ty, message) = (actor.message(), local("message"));
    let arms = Vec::from_iter(actor.methods.iter().filter(|it| it.is_internal).map(|method| {
        let (cfgs, variant) = (&method.function.cfgs, &method.variant);
        quote!(#(#cfgs)* #ty::#variant { .. } => true,)
    }));
    (actor.options.kind.is_some() && !arms.is_empty()).then(|| {
        quote! {
            fn stays_on_its_node(#message: &#ty) -> bool {
                match #message { #(#arms)* #[allow(unreachable_patterns)] _ => false }
            }
        }
    })
}

//! The function `handle`, which calls the method of a message and answers.

use proc_macro2::TokenStream;
use quote::quote;
use syn::Type;

use super::local;
use crate::parse::{Actor, Answer, Method};

pub(super) fn handle(actor: &Actor) -> TokenStream {
    let (message, ctx) = (local("message"), local("ctx"));
    let arms = actor.methods.iter().map(|method| {
        let (cfgs, pattern, body) =
            (&method.function.cfgs, method.with_fields(&actor.message()), arm(actor, method));
        // A call can wait long for its condition, and must not take what its caller will never get.
        let skip = (method.when.is_some() && method.has_caller()).then(|| {
            let reply = local("reply");
            quote!(if #reply.is_abandoned() { ::core::result::Result::Ok(()) } else)
        });
        let storing = storing(actor, method);
        quote!(#(#cfgs)* #pattern => #skip { #storing #body },)
    });
    let dispatch = quote!(match #message { #(#arms)* });
    let body = match is_ready(actor) {
        None => dispatch,
        Some(is_ready) => quote! {
            let mut #message = #message;
            if !(#is_ready)(&#message) {
                #ctx.stash(#message);
                return ::core::result::Result::Ok(());
            }
            loop {
                #dispatch?;
                match #ctx.take_stashed(#is_ready) {
                    ::core::option::Option::Some(next) => #message = next,
                    ::core::option::Option::None => return ::core::result::Result::Ok(()),
                }
            }
        },
    };
    quote! {
        // Only this form lets the future be inlined, so that the message is not copied into it.
        #[allow(clippy::manual_async_fn)]
        #[inline(always)]
        fn handle(
            &mut self,
            #message: Self::Msg,
            #ctx: &mut ::mobula::actors::Context<Self>,
        ) -> impl ::core::future::Future<Output = ::core::result::Result<(), ::mobula::actors::Fault>> + ::core::marker::Send {
            #[inline(always)]
            async move { #body }
        }
    }
}

/// Returns the closure that checks the `#[when(..)]` of a message, if any method has one.
fn is_ready(actor: &Actor) -> Option<TokenStream> {
    let (ty, message) = (actor.message(), local("message"));
    let arms = Vec::from_iter(actor.methods.iter().filter_map(|method| {
        let (cfgs, pattern, condition) =
            (&method.function.cfgs, method.with_fields(&ty), method.when.as_ref()?);
        Some(quote!(#(#cfgs)* #pattern => #condition,))
    }));
    (!arms.is_empty()).then(|| {
        quote!(|#message: &#ty| -> bool { match #message { #(#arms)* #[allow(unreachable_patterns)] _ => true } })
    })
}

/// Returns the statements that tell the context what a method may do to the state.
fn storing(actor: &Actor, method: &Method) -> TokenStream {
    let ctx = local("ctx");
    let function = &method.function;
    let returns_nothing = matches!(&function.output, Type::Tuple(tuple) if tuple.elems.is_empty());
    let may_delay_or_undo = match &method.answer {
        _ if function.is_async => quote!(true),
        Answer::Value(ty) => quote!(::mobula::actors::expansion::Returning::<#ty>::CAN_CRASH),
        Answer::Future(_) | Answer::Stream(_) => quote!(false),
        Answer::None | Answer::Reply(_) | Answer::Sender(_) => quote!(!#returns_nothing),
    };
    let is_change = method.stored.is_some() || (function.mutates && !actor.options.is_periodic);
    let change = is_change.then(|| quote!(::mobula::actors::expansion::begin_change(#ctx);));
    quote! {
        if #may_delay_or_undo {
            ::mobula::actors::expansion::store_earlier_changes(self, #ctx)?;
        }
        #change
    }
}

/// Returns statements that end with a `Result<(), Fault>`.
fn arm(actor: &Actor, method: &Method) -> TokenStream {
    let [ctx, reply, value, outcome] = ["ctx", "reply", "value", "outcome"].map(local);
    let (function, call) = (&method.function, method.function.call(&quote!(self,)));
    let name = format!("{}::{}", actor.name, function.name);
    let check = quote! {
        let #outcome = ::mobula::actors::expansion::Answer { value: &#value, reply: &#reply, method: #name }.check();
    };
    match &method.answer {
        Answer::None | Answer::Reply(_) | Answer::Sender(_) => {
            let checkpoint = method.stored.map(|_| quote!(#ctx.checkpoint_now();));
            let finished = function.finished(&call);
            let output = &function.output;
            let judge = (!method.has_caller() && !method.is_internal).then(|| quote! {
                .or_else(|#value| ::mobula::actors::expansion::Unanswered::<#output>::judge(#value, #name, #ctx))
            });
            quote!(#checkpoint #finished #judge)
        }
        Answer::Value(_) => {
            let send = match method.stored {
                Some(_) => quote!(#ctx.reply_when_stored(#reply, #value)),
                None => quote!(#reply.send(#value)),
            };
            // After a fault the state may be half changed, so it is not stored.
            quote! {
                let #value = #call;
                #check
                if #outcome.is_ok() { #send } else { ::mobula::actors::expansion::send_fault(#reply, #value) }
                #outcome
            }
        }
        Answer::Future(_) => quote! {
            let #value = #call;
            ::mobula::actors::expansion::run_beside(#ctx, async move {
                let #value = #value.await;
                #check
                #reply.send(#value);
                #outcome
            });
            ::core::result::Result::Ok(())
        },
        Answer::Stream(_) => quote! {
            let #value = ::mobula::actors::expansion::forward(#call, #reply);
            ::mobula::actors::expansion::run_beside(#ctx, #value);
            ::core::result::Result::Ok(())
        },
    }
}

//! The attribute `#[mobula::actor]`. Programs use it through the crate `mobula`.
//!
//! `parse` reads an `impl` block into a description of an actor, and `expand` writes what a user could have written
//! by hand: an enum of messages, the trait `Actor`, and a trait that adds the methods to references.
//!
//! Invariants:
//! - **AM-1** A mistake is reported at the user's own tokens. The rest of the block is still expanded, so one
//!   mistake causes no further errors, and editors keep working.
//! - **AM-2** The order of the methods has no effect on the messages.

mod expand;
mod parse;

use proc_macro::TokenStream;
use quote::quote;
use syn::ItemImpl;

/// Makes an actor of a type. Each `pub` method of the `impl` block that takes `&self` or `&mut self` becomes a
/// message, and a method of the actor's references.
///
/// For a `Counter`, this implements `Actor`, and defines the enum `CounterMsg`, the reference `CounterRef`, and the
/// trait `CounterMethods`, which other modules import to call the methods. `docs/guides/actors/methods.md` is the guide,
/// and the first page of the crate `mobula` has an example.
///
/// | option | effect |
/// |---|---|
/// | `kind = "shop.counter"` | lets the actor and its messages leave their node; without it, nothing needs serde |
/// | `protocol = "shop.counter/2"` | names its messages (default: the kind and `/1`); without a kind, only those can leave the node |
/// | `state = field` | saves this field in checkpoints (default: the whole actor, if it has serde's two traits) |
/// | `periodic_checkpoints` | lets a crash undo the latest changes (default: nobody sees a change before it is stored) |
/// | `no_checkpoints` | saves nothing |
///
/// | a method may | and then |
/// |---|---|
/// | be `async`, or take `ctx: &mut Context<Self>` | the actor handles nothing else until it returns |
/// | take a `&str`, a `&[T]` or a `&T` | the message has a copy |
/// | return a `Result` | the caller gets all of it; an `Err` that is a `Fault` also ends the run |
/// | return an `impl Future` or an `impl Stream` | that runs beside the actor, and the caller gets its values |
/// | take a `Reply<T>` or a `StreamSender<T>` | it answers by itself, now or later |
///
/// | attribute | effect |
/// |---|---|
/// | `#[stored]` | takes a checkpoint right after the method, and answers once that is stored, also with `periodic_checkpoints` |
/// | `#[when(condition)]` | puts the message off until the condition on `self` holds |
/// | `#[one_way]` | makes a message without an answer, which can only be cast or sent, and is smaller |
/// | `#[internal]` | makes a message that only this node can send, such as that of a timer or a pipe |
/// | `#[subscriber]` | makes a message that a topic delivers, and that moves with the mailbox |
/// | `#[on_start]`, `#[on_stop]` | calls the method when each run begins, and when it ends in an orderly way |
/// | `#[serde(..)]` | applies to the variant of a method, or to the field of an argument |
/// | `#[body]` on the only argument | makes it the whole body of an HTTP request |
///
/// The arguments of the actor are those of `fn new` in the block, and travel under their names. Without `new`, its argument is its first state.
#[proc_macro_attribute]
pub fn actor(options: TokenStream, item: TokenStream) -> TokenStream {
    let Ok(mut block) = syn::parse::<ItemImpl>(item.clone()) else {
        let item = proc_macro2::TokenStream::from(item);
        let message = "`#[mobula::actor]` belongs on the `impl` block that has the actor's methods";
        return quote!(#item ::core::compile_error!(#message);).into();
    };
    let mut errors = Vec::new();
    let actor = parse::Actor::take_from(&mut block, options.into(), &mut errors);
    let expansion = actor.as_ref().map(expand::all);
    let errors = errors.iter().map(syn::Error::to_compile_error);
    // `pub` marks a message here, whether or not other crates can reach the type.
    quote!(#[allow(unreachable_pub)] #block #expansion #(#errors)*).into()
}

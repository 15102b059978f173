//! The functions that the generated code calls, and those among them that are messages.

use proc_macro2::Span;
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, Expr, FnArg, Ident, ImplItemFn, Result, ReturnType, Type, TypeParamBound,
    parse_quote_spanned,
};

use super::marks::Marks;
use super::options::{Options, State};
use super::parameter::{Argument, Parameter};
use super::types::{borrows, ungrouped, without_self, wrapped_in, yielded_by};

/// The methods of `ActorRef`. The compiler prefers them to those of a trait, without a warning.
const TAKEN: [&str; 17] = [
    "address",
    "call",
    "cast",
    "drain",
    "fence",
    "id",
    "inspect",
    "is_here",
    "kill",
    "notify",
    "on_down",
    "pass",
    "send",
    "stop",
    "stream",
    "take_waiting",
    "watch",
];

pub(crate) struct Function {
    pub(crate) name: Ident,
    pub(crate) is_async: bool,
    /// Whether it takes `self` by value.
    pub(crate) consumes: bool,
    /// Whether it takes `&mut self`.
    pub(crate) mutates: bool,
    pub(crate) parameters: Vec<Parameter>,
    /// `()` if it has no return type.
    pub(crate) output: Type,
    pub(crate) cfgs: Vec<Attribute>,
}

/// A function that is a message.
pub(crate) struct Method {
    pub(crate) function: Function,
    pub(crate) variant: Ident,
    pub(crate) answer: Answer,
    /// It is never serialised.
    pub(crate) is_internal: bool,
    /// References have a method for it, although it has no answer.
    pub(crate) is_one_way: bool,
    /// Where `#[stored]` stands.
    pub(crate) stored: Option<Span>,
    pub(crate) when: Option<Expr>,
    pub(crate) docs: Vec<Attribute>,
    pub(crate) serde: Vec<Attribute>,
}

/// How a method answers, and with which type.
pub(crate) enum Answer {
    /// The method is `#[internal]`, a `#[subscriber]` or `#[one_way]`, so nobody waits for it.
    None,
    Value(Type),
    Future(Type),
    Stream(Type),
    /// Through its parameter `Reply<T>`.
    Reply(Type),
    /// Through its parameter `StreamSender<T>`.
    Sender(Type),
}

impl Function {
    pub(super) fn parse(function: &ImplItemFn, marks: &Marks, actor: &Type) -> Result<Self> {
        let signature = &function.sig;
        if !signature.generics.params.is_empty() {
            return Err(Error::new_spanned(
                &signature.generics,
                "a message needs concrete types, so this cannot be generic",
            ));
        }
        let typed = signature.inputs.iter().filter_map(|input| match input {
            FnArg::Typed(parameter) => Some(parameter),
            FnArg::Receiver(_) => None,
        });
        let parameters =
            typed.zip(&marks.parameters).map(|(it, marks)| Parameter::parse(it, marks, actor));
        Ok(Self {
            name: signature.ident.clone(),
            is_async: signature.asyncness.is_some(),
            consumes: signature
                .receiver()
                .is_some_and(|it| !matches!(it.kind, syn::ReceiverKind::Reference(..))),
            mutates: signature
                .receiver()
                .is_some_and(|it| matches!(it.kind, syn::ReceiverKind::Reference(_, _, Some(_)))),
            parameters: parameters.collect::<Result<_>>()?,
            output: match &signature.output {
                ReturnType::Default => parse_quote_spanned!(signature.ident.span()=> ()),
                ReturnType::Type(_, ty) => without_self(ty, actor)?,
            },
            cfgs: named(&function.attrs, "cfg"),
        })
    }

    pub(crate) fn arguments(&self) -> impl Iterator<Item = &Argument> + Clone {
        self.parameters.iter().filter_map(|parameter| match parameter {
            Parameter::Argument(argument) => Some(&**argument),
            Parameter::Context | Parameter::Reply => None,
        })
    }

    /// Turns the first `Reply` or `StreamSender` among the arguments into the way to answer.
    fn take_reply(&mut self) -> Option<Answer> {
        self.parameters.iter_mut().find_map(|parameter| {
            let Parameter::Argument(argument) = parameter else { return None };
            let reply = wrapped_in(&argument.ty, "Reply").cloned().map(Answer::Reply);
            let answer = reply.or_else(|| {
                wrapped_in(&argument.ty, "StreamSender").cloned().map(Answer::Sender)
            })?;
            *parameter = Parameter::Reply;
            Some(answer)
        })
    }
}

impl Method {
    pub(super) fn parse(
        item: &mut ImplItemFn,
        marks: Marks,
        actor: &Type,
        options: &Options,
    ) -> Result<Self> {
        let mut function = Function::parse(item, &marks, actor)?;
        let answer = if marks.has_no_caller() || marks.one_way.is_some() {
            Answer::None
        } else {
            function.take_reply().map_or_else(|| returned(&function.output), Ok)?
        };
        if matches!(answer, Answer::Future(_) | Answer::Stream(_)) {
            capture_nothing(item);
        }
        let (variant, docs) = (variant_of(&function.name)?, named(&item.attrs, "doc"));
        let (stored, when, serde) =
            (marks.stored.as_ref().map(Spanned::span), marks.when.clone(), marks.serde.clone());
        let (is_internal, is_one_way) = (marks.internal.is_some(), marks.one_way.is_some());
        let method =
            Self { function, variant, answer, is_internal, is_one_way, stored, when, docs, serde };
        method.check_signature()?;
        method.check_marks(&marks, options)?;
        Ok(method)
    }

    pub(crate) fn has_caller(&self) -> bool {
        !matches!(self.answer, Answer::None)
    }

    /// Whether references have a method for it.
    pub(crate) fn is_public(&self) -> bool {
        self.has_caller() || self.is_one_way
    }

    fn check_signature(&self) -> Result<()> {
        let name = &self.function.name;
        if self.function.consumes {
            return Err(Error::new_spanned(
                name,
                "the actor outlives this call, so take `&self` or `&mut self`",
            ));
        }
        if !self.is_public() {
            return Ok(());
        }
        if TAKEN.iter().any(|taken| name == taken) {
            let why = format!(
                "every reference to an actor has a method `{name}`, which would hide this one: rename it"
            );
            return Err(Error::new_spanned(name, why));
        }
        match self.function.arguments().find(|argument| argument.name == "reply") {
            Some(argument) => Err(Error::new_spanned(
                &argument.name,
                "the message needs this name for its `Reply`: rename the argument",
            )),
            None => Ok(()),
        }
    }

    fn check_marks(&self, marks: &Marks, options: &Options) -> Result<()> {
        let refuse = |mark, why| Err(Error::new_spanned(mark, why));
        if let (Some(internal), Some(_)) = (&marks.internal, &marks.subscriber) {
            return refuse(
                internal,
                "the messages of a subscriber move with their actor, so they cannot be internal",
            );
        }
        if let Some(one_way) = marks.one_way.as_ref().filter(|_| marks.has_no_caller()) {
            return refuse(one_way, "this message has no answer anyway");
        }
        if let Some(stored) = &marks.stored {
            if matches!(options.state, State::Nothing) {
                return refuse(stored, "nothing can be stored with the option `no_checkpoints`");
            }
            if !matches!(self.answer, Answer::None | Answer::Value(_)) {
                return refuse(
                    stored,
                    "this method answers later: call `ctx.reply_when_stored` or `ctx.checkpoint_now` in it instead",
                );
            }
        }
        if let Some(mark) = marks.serde.iter().find(|mark| has_alias_of_a_method(mark)) {
            return refuse(
                mark,
                "a method travels under the name of its variant: write `AddItem` for `add_item`",
            );
        }
        match marks.of_the_wire().next() {
            Some(mark) if self.is_internal => {
                return refuse(mark, "an internal message is never serialised");
            }
            Some(mark) if options.protocol.is_none() => {
                return refuse(
                    mark,
                    "without a `kind = \"..\"` on the actor, its messages are never serialised",
                );
            }
            _ => {}
        }
        match marks.parameters.iter().find_map(|marks| marks.body.as_ref()) {
            Some(body)
                if !self.has_caller()
                    || !self.function.arguments().map(|it| it.is_body).eq([true]) =>
            {
                refuse(
                    body,
                    "only the one and only argument of a `pub` method with an answer can be the whole body of a request",
                )
            }
            _ => Ok(()),
        }
    }
}

/// Returns the answer of a method that has no reply among its parameters.
fn returned(output: &Type) -> Result<Answer> {
    if borrows(output) {
        return Err(Error::new_spanned(
            output,
            "an answer cannot borrow from the actor: return an owned value",
        ));
    }
    let Type::ImplTrait(bounds) = ungrouped(output) else {
        return Ok(Answer::Value(output.clone()));
    };
    let future = yielded_by(bounds, "Future").cloned().map(Answer::Future);
    future.or_else(|| yielded_by(bounds, "Stream").cloned().map(Answer::Stream)).ok_or_else(|| {
        Error::new_spanned(
            output,
            "return a concrete type, an `impl Future<Output = T>` or an `impl Stream<Item = T>`",
        )
    })
}

/// A future or a stream runs beside the actor, but in the edition 2024 it would borrow `self` by default.
fn capture_nothing(function: &mut ImplItemFn) {
    // Without this, the compiler would advise the user to edit the bound that is added below.
    if let Some(syn::Stmt::Expr(work, None)) = function.block.stmts.last_mut() {
        *work = syn::parse_quote_spanned!(work.span()=> ::mobula::actors::expansion::assert_owned(#work));
    }
    if let ReturnType::Type(_, ty) = &mut function.sig.output
        && let Type::ImplTrait(ty) = &mut **ty
        && !ty.bounds.iter().any(|bound| matches!(bound, TypeParamBound::PreciseCapture(_)))
    {
        // With the user's span, the compiler would suggest edits in the middle of `impl`.
        let with_capture: syn::TypeImplTrait = syn::parse_quote!(impl Sized + use<>);
        ty.bounds.extend(with_capture.bounds.into_iter().skip(1));
    }
}

/// Returns `AddItem` for `add_item`, as Python does.
fn variant_of(method: &Ident) -> Result<Ident> {
    let name = method.unraw().to_string();
    let words = name.split('_').flat_map(|word| {
        let mut letters = word.chars();
        letters.next().into_iter().flat_map(char::to_uppercase).chain(letters)
    });
    let mut variant: Ident = syn::parse_str(&String::from_iter(words))
        .map_err(|_| Error::new_spanned(method, "no name of a message can be made of this"))?;
    variant.set_span(method.span());
    Ok(variant)
}

fn has_alias_of_a_method(serde: &Attribute) -> bool {
    let options = serde.meta.require_list().map(|list| list.tokens.to_string().replace(' ', ""));
    let is_lowercase = |name: &str| name.starts_with(char::is_lowercase);
    options.is_ok_and(|options| options.split("alias=\"").skip(1).any(is_lowercase))
}

fn named(attributes: &[Attribute], name: &str) -> Vec<Attribute> {
    attributes.iter().filter(|attribute| attribute.path().is_ident(name)).cloned().collect()
}

//! The parameters of a function.

use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Attribute, Error, Ident, Pat, PatType, Result, Type, parse_quote_spanned};

use super::marks::ParameterMarks;
use super::types::{borrows, last_segment, ungrouped, without_self, wrapped_in};

pub(crate) enum Parameter {
    Context,
    /// The function answers by itself, through a `Reply` or a `StreamSender`.
    Reply,
    Argument(Box<Argument>),
}

/// A value that the caller gives.
pub(crate) struct Argument {
    /// Without a leading underscore, which only says that the function does not use it yet.
    pub(crate) name: Ident,
    /// The type that the function takes.
    pub(crate) ty: Type,
    /// The type in a message, which owns what the function borrows.
    pub(crate) owned: Type,
    pub(crate) is_borrowed: bool,
    pub(crate) is_body: bool,
    pub(crate) serde: Vec<Attribute>,
}

impl Parameter {
    pub(super) fn parse(parameter: &PatType, marks: &ParameterMarks, actor: &Type) -> Result<Self> {
        let ty = without_self(&parameter.ty, actor)?;
        if matches!(ungrouped(&ty), Type::Reference(it) if wrapped_in(&it.elem, "Context").is_some())
        {
            return Ok(Self::Context);
        }
        let (owned, is_borrowed) = owned(&ty)?;
        let (name, is_body) = (name_of(&parameter.pat)?, marks.body.is_some());
        let argument =
            Argument { name, ty, owned, is_borrowed, is_body, serde: marks.serde.clone() };
        Ok(Self::Argument(Box::new(argument)))
    }
}

fn name_of(pattern: &Pat) -> Result<Ident> {
    let Pat::Ident(binding) = pattern else {
        return Err(Error::new_spanned(
            pattern,
            "an argument travels under its name, so give it one",
        ));
    };
    let name = binding.ident.unraw().to_string();
    let bare = name.strip_prefix('_').filter(|bare| syn::parse_str::<Ident>(bare).is_ok());
    Ok(bare.map_or_else(|| binding.ident.clone(), |bare| Ident::new(bare, binding.ident.span())))
}

/// Returns the type that a message has for a parameter, and whether the parameter borrows it.
fn owned(ty: &Type) -> Result<(Type, bool)> {
    let refuse = |why| Err(Error::new_spanned(ty, why));
    match ungrouped(ty) {
        Type::ImplTrait(_) => refuse("a message needs one concrete type here"),
        Type::Reference(reference) if reference.mutability.is_some() => refuse(
            "an actor cannot change a value of its caller: take the value, and return the result",
        ),
        Type::Reference(reference) if borrows(ty) && !borrows(&reference.elem) => {
            let (inner, span) = (ungrouped(&reference.elem), ty.span());
            let owned = match inner {
                Type::Slice(syn::TypeSlice { elem, .. }) => {
                    parse_quote_spanned!(span=> ::std::vec::Vec<#elem>)
                }
                _ => {
                    match last_segment(inner).map(|segment| segment.ident.to_string()).as_deref() {
                        Some("str") => parse_quote_spanned!(span=> ::std::string::String),
                        Some("Path") => {
                            parse_quote_spanned!(span=> <#inner as ::std::borrow::ToOwned>::Owned)
                        }
                        _ => inner.clone(),
                    }
                }
            };
            Ok((owned, true))
        }
        _ if borrows(ty) => {
            refuse("a message outlives its caller, so it cannot borrow this: use an owned type")
        }
        _ => Ok((ty.clone(), false)),
    }
}

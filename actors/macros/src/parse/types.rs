//! What can be told about a type from the way it is written.

use proc_macro2::{Group, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{
    GenericArgument, PathArguments, PathSegment, Result, Type, TypeImplTrait, TypeParamBound,
};

/// Returns `Reply<u8>` for `mobula::Reply<u8>`.
pub(super) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ungrouped(ty) {
        Type::Path(path) => path.path.segments.last(),
        _ => None,
    }
}

/// Returns `T` if `ty` is `name<T>`.
pub(super) fn wrapped_in<'a>(ty: &'a Type, name: &str) -> Option<&'a Type> {
    arguments_of(last_segment(ty)?, name).find_map(|argument| match argument {
        GenericArgument::Type(inner) => Some(inner),
        _ => None,
    })
}

/// Returns `T` if one of the bounds is `name<Item = T>` or `name<Output = T>`.
pub(super) fn yielded_by<'a>(ty: &'a TypeImplTrait, name: &str) -> Option<&'a Type> {
    let traits = ty.bounds.iter().filter_map(|bound| match bound {
        TypeParamBound::Trait(bound) => bound.path.segments.last(),
        _ => None,
    });
    traits.flat_map(|segment| arguments_of(segment, name)).find_map(|argument| match argument {
        GenericArgument::AssocType(associated) => Some(&associated.ty),
        _ => None,
    })
}

/// Whether a reference without `'static` occurs anywhere in `ty`.
pub(super) fn borrows(ty: &Type) -> bool {
    fn has_reference(tokens: TokenStream) -> bool {
        let tokens = Vec::from_iter(tokens);
        tokens.iter().enumerate().any(|(place, token)| match token {
            TokenTree::Group(group) => has_reference(group.stream()),
            TokenTree::Punct(sign) if sign.as_char() == '&' => {
                tokens.get(place + 2).is_none_or(|lifetime| lifetime.to_string() != "static")
            }
            _ => false,
        })
    }
    has_reference(ty.to_token_stream())
}

/// Replaces `Self` with the actor's type, since it means something else in the generated items.
pub(super) fn without_self(ty: &Type, actor: &Type) -> Result<Type> {
    fn replaced(tokens: TokenStream, actor: &Type) -> TokenStream {
        let replace = |token| match token {
            TokenTree::Ident(name) if name == "Self" => actor.to_token_stream(),
            TokenTree::Group(group) => {
                let mut new = Group::new(group.delimiter(), replaced(group.stream(), actor));
                new.set_span(group.span());
                new.into_token_stream()
            }
            other => other.into(),
        };
        tokens.into_iter().map(replace).collect()
    }
    syn::parse2(replaced(ty.to_token_stream(), actor))
}

/// Looks through the invisible group that a type has if it comes from a `macro_rules!`.
pub(super) fn ungrouped(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungrouped(&group.elem),
        other => other,
    }
}

fn arguments_of<'a>(
    segment: &'a PathSegment,
    name: &str,
) -> impl Iterator<Item = &'a GenericArgument> + use<'a> {
    let arguments = match &segment.arguments {
        PathArguments::AngleBracketed(list) if segment.ident == name => Some(&list.args),
        _ => None,
    };
    arguments.into_iter().flatten()
}

//! The ways in which a node can break the rules of admission. A failing run reports them by these names.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    // The request passes a guard that denies it.
    PolicySkipped,
    PluginSkipped,
    TokenSkipped,
    /// The token is of a tenant that may not act for the endpoint's.
    ForeignTokenAdmitted,
    /// An internal endpoint inherits a grant from an endpoint that is not directly before it.
    EarlierGrantPassedOn,
    /// A plugin leads from an unpermitted endpoint to another that the token does not permit.
    UnpermittedEndpointLeft,
    /// An endpoint that offers `api-key` as a method lets a request without a key reach one that requires it.
    AlternativeLiftsGuard,

    // The request takes another course than the manual describes.
    WrongSteps,
    WrongStatus,
    TooManyAttempts,
    RetryLeavesTenant,
    AuthServiceSkipped,

    // An endpoint is affected by a request that it does not get.
    UntriedAuthServiceAsked,
    UntriedEndpointSpendsLimit,
    UnpermittedEndpointSpendsLimit,
    UnpermittedEndpointChecksLimit,
    LimitNotSpent,

    // A value of a policy, an auth service or a plugin reaches a party that it is not for.
    UnpermittedEndpointAddsValue,
    /// A plugin takes a credential along from an endpoint that was merely open to the client, or is another tenant's.
    LeftEndpointGivesKeyAway,
    ValueReachesOtherEndpoint,
    EarlierPluginGivesKeyAway,
    RetrierGivesKeyAway,
    UndoneValueArrives,
    OverwrittenValueArrives,
    /// Two authors have used the same value, and it arrives for the one whose value must not.
    AuthorGuessedFromValue,
    UnknownValueArrives,

    // A value of the client reaches a party that it is not for.
    TokenPassedOn,
    PasswordPassedOn,
    ForgedIdentityArrives,
    ReplacedValueArrives,
    /// It was replaced in an earlier attempt.
    ReplacedValueReturns,
    /// The plugin that retries has replaced it, but only in an earlier attempt.
    ValueReturnsInOwnRetry,
    /// A plugin of a skipped fallback has replaced it.
    SkippedPluginForgotten,
    /// The policy of a skipped fallback has replaced it.
    SkippedPolicyForgotten,
    OtherSpellingArrives,
    OtherSpellingReturns,
    HookSeesOtherSpelling,
    /// A hook sees the client's other spelling because a plugin has used the same value.
    SpellingTakenForPlugins,
    LaterHookSeesReplacedValue,
    GuardedTrailerArrives,

    // A value does not reach a party that it is for.
    ClientValueLost,
    /// A guard does not read the client's value, because an earlier attempt has replaced it.
    GuardMissesClientValue,
    StandardHeaderNotRestored,
    AddedValueLost,
    /// An edit of one spelling removes what another author has set under a second one.
    AddedSpellingLost,
    HookMissesAddedSpelling,
    /// An edit that is withheld removes what an auth service has set.
    CopiedValueDisplaced,
    PrefixLost,
    IdentityLost,

    // Two runs differ, or a body is damaged.
    RouterLiftsDenial,
    StrangerAdmitted,
    StrangerNoticed,
    StrangerAffectsNextRequest,
    GrpcChangesAttempts,
    GrpcChangesHookStatus,
    GrpcResponseMalformed,
    /// The token arrives from a plugin without the grant, or does not share the fate of its plugin's other credentials.
    TokenCopyMisplaced,
    ChosenAgentChangesCourse,
    PartialBodyLooksWhole,
    UploadFails,
    UploadHangs,
}

impl Rule {
    /// Whether only a node with `proxy.auth` can break it.
    pub(super) fn needs_token(self) -> bool {
        matches!(
            self,
            Rule::TokenSkipped
                | Rule::ForeignTokenAdmitted
                | Rule::EarlierGrantPassedOn
                | Rule::UnpermittedEndpointLeft
                | Rule::UnpermittedEndpointAddsValue
                | Rule::LeftEndpointGivesKeyAway
                | Rule::IdentityLost
        )
    }
}

/// The rules that only some requests can break. Seeds take turns to search for a request that exercises each of them.
pub(super) const TARGETS: [Rule; 34] = [
    Rule::PolicySkipped,
    Rule::PluginSkipped,
    Rule::TokenSkipped,
    Rule::ForeignTokenAdmitted,
    Rule::EarlierGrantPassedOn,
    Rule::UnpermittedEndpointLeft,
    Rule::UnpermittedEndpointAddsValue,
    Rule::ValueReachesOtherEndpoint,
    Rule::EarlierPluginGivesKeyAway,
    Rule::RetrierGivesKeyAway,
    Rule::UndoneValueArrives,
    Rule::OverwrittenValueArrives,
    Rule::AuthorGuessedFromValue,
    Rule::PasswordPassedOn,
    Rule::ReplacedValueArrives,
    Rule::ReplacedValueReturns,
    Rule::ValueReturnsInOwnRetry,
    Rule::SkippedPluginForgotten,
    Rule::SkippedPolicyForgotten,
    Rule::OtherSpellingArrives,
    Rule::OtherSpellingReturns,
    Rule::HookSeesOtherSpelling,
    Rule::SpellingTakenForPlugins,
    Rule::LaterHookSeesReplacedValue,
    Rule::GuardedTrailerArrives,
    Rule::GuardMissesClientValue,
    Rule::StandardHeaderNotRestored,
    Rule::AddedValueLost,
    Rule::AddedSpellingLost,
    Rule::HookMissesAddedSpelling,
    Rule::CopiedValueDisplaced,
    Rule::PrefixLost,
    Rule::IdentityLost,
    Rule::LeftEndpointGivesKeyAway,
];

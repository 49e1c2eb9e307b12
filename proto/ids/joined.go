package ids

// JoinedLabel is the label of a node that added itself with --join. Such a node adds capacity, and does not
// raise the replication factor.
const JoinedLabel = "pontoon.joined"

------------------------------ MODULE Identity ------------------------------
(***************************************************************************)
(* What Shard.tla assumes: that the entries of a set of replicas stand for *)
(* different disks, each on the node that the entry names. Here any call   *)
(* may reach any node, and the first record may be one that an older       *)
(* release has written. A replica's id is the node that really has it.     *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS
    Nodes,
    Without     \* the rule that is left out; "" for none

VARIABLES
    older,      \* nodes that do not say which node they are
    stored,     \* the record with which the term began
    named,      \* the leader's set: the id of the replica for each node
    has         \* the disks that have the one record

vars == <<older, stored, named, has>>
Rule(name) == Without # name
Leader == CHOOSE n \in Nodes : TRUE
Unknown == "unknown"
Elsewhere(set, n) == {set[m] : m \in Nodes \ {n}}

Init ==
    /\ older \in SUBSET (Nodes \ {Leader})
    /\ stored \in {set \in [Nodes -> Nodes] : set[Leader] = Leader}
    /\ named = [n \in Nodes |->
            IF n # Leader /\ stored[n] \in Elsewhere(stored, n) /\ Rule("a replica counts once")
            THEN Unknown ELSE stored[n]]
    /\ has = {Leader}

Connects(meant, reached) ==
    reached = meant \/ reached \in older \/ ~Rule("a connection proves which node it has reached")

\* The leader asks a node for the id of its replica.
Ask(meant, reached) ==
    /\ meant # Leader
    /\ Connects(meant, reached)
    /\ reached \notin Elsewhere(named, meant) \/ ~Rule("a replica counts once")
    /\ named' = [named EXCEPT ![meant] = reached]
    /\ UNCHANGED <<older, stored, has>>

\* A replica of any release refuses changes that are meant for another id.
Send(meant, reached) ==
    /\ Connects(meant, reached)
    /\ named[meant] = reached
    /\ has' = has \union {reached}
    /\ UNCHANGED <<older, stored, named>>

Next == \E meant, reached \in Nodes : Ask(meant, reached) \/ Send(meant, reached)
Spec == Init /\ [][Next]_vars

IsQuorum(part) == 2 * Cardinality(part) > Cardinality(Nodes)

\* A record that the leader counts as committed is on a majority of the disks.
Replicated == IsQuorum({n \in Nodes : named[n] \in has}) => IsQuorum(has)

\* The leader never names a replica for the wrong node, unless an older node has it.
Placed == \A n \in Nodes : named[n] \in {n, Unknown, stored[n]} \union older
=============================================================================

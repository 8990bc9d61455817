mod privileged;
